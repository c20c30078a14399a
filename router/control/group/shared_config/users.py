"""Converts ACL users to and from entries of the ledger, the map that a sentinel group shares.

Each property of a user is a separate entry, called a *facet*: that the user exists, its on/off
flag, its permissions, and each password. A change writes only the facets that it alters. So if one
server revokes a password while another changes the permissions, the password stays revoked.

Once the ledger has any entry for a user, the ledger alone defines that user. This module does no
I/O.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Final

from router.control.group.shared_config.ledger import DROPPED, EXISTS, REMOVED, USER, Ledger

ENABLED: Final = "enabled"
RULES: Final = "rules"
NOPASS: Final = "nopass"
YES: Final = "yes"
TOUCHED: Final = "touched"
"""A tombstone that dates a command which changed nothing, but still ends members' local values."""

Facets = dict[str, str]


def is_credential(facet: str) -> bool:
    return facet == NOPASS or facet.startswith("#")


def facets_of(definition: Sequence[str] | None) -> Facets:
    """Split an ACL user's rules into separate properties (facets). Return {} for None.

    For example, ["on", "#<hash>", "+get"] gives {"exists": "yes", "enabled": "on", "rules":
    '["+get"]', "#<hash>": "yes"}.
    """
    if definition is None:
        return {}
    state, *words = definition
    rules = json.dumps([word for word in words if not is_credential(word)])
    credentials = dict.fromkeys(filter(is_credential, words), YES)
    return {EXISTS: YES, ENABLED: state, RULES: rules, **credentials}


def definition_of(facets: Facets) -> list[str] | None:
    """Rebuild an ACL user's rules from its separate properties. The inverse of `facets_of`.

    Return None if the user was deleted. Raises ValueError.
    """
    facets = live(facets)
    if EXISTS not in facets:
        return None
    passwords = [facet for facet in facets if facet.startswith("#")]
    rules = json.loads(facets.get(RULES, "[]"))
    if not isinstance(rules, list):
        raise ValueError("invalid rules")
    credentials = passwords or [NOPASS] * (NOPASS in facets)
    return [facets.get(ENABLED, "off"), *credentials, *map(str, rules)]


def live(facets: Facets) -> Facets:
    return {facet: value for facet, value in facets.items() if not value.startswith(REMOVED)}


def effective(facets: Facets) -> Facets:
    """Return the facets that a server has after applying `facets`: none for a deleted user."""
    facets = live(facets)
    if any(facet.startswith("#") for facet in facets):
        facets.pop(NOPASS, None)
    return facets if EXISTS in facets else {}


def key_of(name: str, facet: str) -> str:
    return f"{USER}{name} {facet}"


def by_user(items: Iterable[tuple[str, str]]) -> dict[str, Facets]:
    users: dict[str, Facets] = {}
    for key, value in items:
        if key.startswith(USER):
            _, name, facet = key.split(" ")
            users.setdefault(name, {})[facet] = value
    return users


def users_in(ledger: Ledger) -> dict[str, Facets]:
    """Return {username: {property: value}} for the ACL users in a sentinel group's shared map.

    Deleted users and properties are included. Their values start with REMOVED.
    """
    return by_user((key, entry.value) for key, entry in ledger.entries.items())


def loses_access(before: Facets, after: Facets) -> bool:
    """Whether a user's change from `before` to `after` may invalidate an existing login.

    Changes to permissions alone do not count.
    """
    return any(after.get(facet) != value for facet, value in before.items() if facet != RULES)


def has_restricted(ledger: Ledger, stamp: int) -> bool:
    """Whether an ACL change made after `stamp` may have reduced an existing user's access.

    `ledger` holds the timestamped users and settings that the sentinel group's servers share.
    """
    changes = by_user((key, one.value) for key, one in ledger.entries.items() if one.stamp > stamp)
    return any(
        facet == RULES or value == "off" or value.startswith(REMOVED)
        for facets in changes.values()
        if facets.get(EXISTS) != YES
        for facet, value in facets.items()
        if facet != TOUCHED
    )


def record_change(
    ledger: Ledger, name: str, known: Facets, before: Facets, after: Facets, tombstone: str
) -> None:
    """Record a change to the ACL user `name` in `ledger`, the sentinel group's shared map.

    `before` and `after` are the user's properties on this server, and `known` are those in the
    ledger. An empty `after` deletes the user. `tombstone` is DROPPED for an edit of files. For a
    command, it is REMOVED if a config or ACL file defines the user, and otherwise EXPENDABLE.
    """
    old, stamp = live(known) if known else before, ledger.highest
    for facet, value in old.items():
        ledger.suggest(key_of(name, facet), value)
    removed = DROPPED if after and tombstone == DROPPED else REMOVED
    for facet in sorted(old.keys() | after.keys()):
        if old.get(facet) != after.get(facet):
            ledger.put(key_of(name, facet), after.get(facet, removed))
    confirms_edit = tombstone != DROPPED and known.get(EXISTS) == DROPPED
    if not after and (old or not known or confirms_edit):
        for facet in sorted(known):
            if known[facet] == DROPPED:  # a deletion revokes the former passwords too
                ledger.put(key_of(name, facet), REMOVED)
        ledger.put(key_of(name, EXISTS), tombstone)
    if ledger.highest == stamp:
        ledger.put(key_of(name, TOUCHED), REMOVED)


def with_edit(present: Facets, before: Facets, after: Facets) -> Facets:
    """Return the user `present` after its line in a file has changed from `before` to `after`.

    Only the edited facets change, so new permissions do not bring back a revoked password. An
    edit of the passwords also revokes those that the line does not list.
    """
    if not (before and after):
        return after
    edited = {facet for facet, _ in before.items() ^ after.items()}
    if any(map(is_credential, edited)):
        edited |= present.keys() - after.keys()
    return effective(present | {facet: after.get(facet, REMOVED) for facet in edited})
