"""Keeps a group's files from granting what it has revoked, and revokes what they drop. No I/O.

1. Wherever a member follows its files (local_values.py), it takes only what `admitted` leaves.
2. A member that finds a user removed from its files deletes that user, as a command would.
3. A member on a new volume sees no edit. So the ledger marks each facet that is in some member's
   files, and a marked facet that is in none of them any more is revoked.

A mark has the timestamp of the user's entry, so it lapses when a command grants the facet anew.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import NamedTuple

from protocol.settings.words import bytes_of
from router.acl.rules import RuleError, Rules
from router.control.group.shared_config import local_values, users
from router.control.group.shared_config.ledger import (
    EXISTS,
    FILED,
    REMOVED,
    USER,
    WEAK,
    WITHDRAWN,
    Entry,
    Ledger,
    fingerprint,
)
from router.control.group.shared_config.record import Local, Record, View
from router.control.group.shared_config.users import ENABLED, RULES, YES, Facets, is_credential

Pairs = set[tuple[str, str]]


class Filed(NamedTuple):
    """What the members' files say about one user."""

    is_anywhere: bool
    common: Facets  # those in all files
    user: Facets  # the same, completed from this member's files, except for passwords
    gone: set[str]  # the marked facets that are in no file


@dataclass(eq=False, repr=False)
class Revocations:
    _ledger: Ledger
    _rules: Rules

    def admitted(self, name: str, facets: Facets, known: Facets) -> Facets:
        """Return a file's version of a user, without the grants that the group has revoked.

        `known` has the ledger's entries for that user, whether or not they are retired. They
        replace revoked permissions, and the passwords if none of the file's is left. A deleted user
        returns only with a new password, which an outdated file cannot have.
        """
        current, is_deleted = users.effective(known), known.get(EXISTS, "").startswith(REMOVED)
        revoked = {x for x in _credentials(facets) if is_deleted or x not in users.live(known)}
        revoked &= known.keys()
        result = {facet: value for facet, value in facets.items() if facet not in revoked}
        if not _credentials(result):
            if is_deleted:
                return {}
            result |= _credentials(current) if revoked else {}
        for facet in result.keys() & current.keys() & {ENABLED, RULES}:
            is_withdrawn = _withdrawn_key(name, facet, result[facet]) in self._ledger.entries
            if is_withdrawn and self._allows_more(facet, result[facet], current[facet]):
                result[facet] = current[facet]
        return result

    def note_command(
        self, name: str, before: Facets, after: Facets, files: View, marked: Collection[str]
    ) -> None:
        """Record what a command takes from the user `name` in any member's files.

        Call this before `users.record_change`, which records only what the ledger itself loses.
        `files` are this member's, and `marked` is that user's part of `marks`.
        """
        ledger = self._ledger
        for facet in before.keys() & after.keys() & {ENABLED, RULES}:
            if before[facet] == after[facet]:
                continue
            key = users.key_of(name, facet)
            filed = files.get(key), before[facet] if facet in marked else None
            for value in filter(None, filed):
                if self._allows_more(facet, value, after[facet]):
                    ledger.suggest(_withdrawn_key(name, facet, value), "")
        if not (before and after):  # this member may have lacked the user
            for facet in sorted(filter(is_credential, marked)):
                if facet not in after and users.key_of(name, facet) not in ledger.entries:
                    ledger.put(users.key_of(name, facet), REMOVED)

    def delete_removed(self, files: View, stored: Record, spared: Collection[str]) -> list[str]:
        """Delete the users that have left this member's files since `stored`. Return their names.

        The `spared` users, and those that only this member had, are just local edits.
        """
        old, new, written = (
            users.by_user(one.items())
            for one in (stored.current, files, stored.writing or stored.current)
        )
        known = users.users_in(self._ledger)
        names = [
            name
            for name in sorted((old.keys() & written.keys()).difference(new, spared))
            if USER + name not in stored.local or json.loads(stored.local[USER + name].shared)
            if self.admitted(name, old[name], known.get(name, {}))
        ]
        with self._drafts(names) as drafts:
            for name, draft in drafts.items():
                _suggest(draft, name, old[name])
                facets = users.users_in(draft)[name]
                # Date it as early as a command can be, so that a later grant wins.
                draft.highest = max(draft.highest, local_values.COMMAND_STAMP_MIN)
                users.record_change(draft, name, facets, facets, {}, is_in_file=True)
        return names

    def compare_files(self, files: Sequence[View], logins: Pairs) -> list[str]:
        """Mark what all members' `files` have, and revoke what has left them. O(ledger)

        `logins` has each (user, facet) with which members log in to each other. Return the names of
        the users that have changed.
        """
        members = [users.by_user(one.items()) for one in files]
        known_users, marks = users.users_in(self._ledger), self.marks()
        suspects: dict[str, Filed] = {}
        for name in sorted(set(marks).union(*members)):
            lines = [set(one.get(name, {}).items()) for one in members]
            anywhere, common = set.union(*lines), set.intersection(*lines)
            known = known_users.get(name, {})
            self._mark(name, known, anywhere, common)
            gone = {x for x in marks.get(name, ()) if (x, known.get(x, YES)) not in anywhere}
            if gone or (common and known and not users.effective(known)):
                own = {facet: value for facet, value in lines[0] if not is_credential(facet)}
                suspects[name] = Filed(bool(anywhere), dict(common), own | dict(common), gone)
        changed = []
        with self._drafts(suspects) as drafts:
            for name, draft in drafts.items():
                needed = {facet for user, facet in logins if user == name}
                if self._follow(draft, name, suspects[name], needed):
                    changed.append(name)
        return changed

    def _follow(self, draft: Ledger, name: str, filed: Filed, needed: set[str]) -> bool:
        """Update a user's entries in `draft` from the files. Return whether they have changed."""
        known = users.users_in(draft).get(name, {})
        is_commanded = local_values.is_commanded(draft, USER + name)
        before = users.effective(known)
        if not (known or is_commanded):
            before = filed.user | dict.fromkeys(filed.gone, YES)
        if not filed.is_anywhere:  # unless a command has created the user again
            after = before if is_commanded and EXISTS not in filed.gone else {}
        elif before:
            after = self._without(before, filed.gone, known, filed.common, needed)
        else:  # the files may have created a deleted user again
            after = {} if is_commanded else self.admitted(name, filed.user, known)
        if after != before:
            _suggest(draft, name, before)
            local = Local(local_values.user_text(after), local_values.user_text(before), WEAK)
            local_values.agree(draft, USER + name, local, is_in_files=not filed.is_anywhere)
        return after != before

    @contextmanager
    def _drafts(self, names: Collection[str]) -> Iterator[dict[str, Ledger]]:
        """Yield a ledger without a clock for each of these users, and merge them back. O(ledger)"""
        found = local_values.entries_of(self._ledger, (USER + name for name in names))
        drafts = {name: Ledger(lambda: 0, found[USER + name]) for name in names}
        yield drafts
        self._ledger.merge({a: b for one in drafts.values() for a, b in one.entries.items()})

    def _without(
        self, user: Facets, gone: set[str], known: Facets, common: Facets, needed: set[str]
    ) -> Facets:
        """Return `user` with the facets that are `gone` replaced by those `common` to all files.

        The last password stays, and so do the `needed` ones, unless the files have a new one.
        """
        result = dict(user)
        if dropped := gone.intersection(_credentials(user)):
            added = {x: YES for x in _credentials(common) if known.get(x, YES) == YES}
            kept = _credentials(user).keys() - dropped
            if added.keys() - user.keys() or (kept and needed.isdisjoint(dropped)):
                result = {x: text for x, text in user.items() if x not in dropped} | added
        for facet in gone & user.keys() & common.keys() & {ENABLED, RULES}:
            if not self._allows_more(facet, common[facet], user[facet]):
                result[facet] = common[facet]
        return result

    def _mark(self, name: str, known: Facets, anywhere: Pairs, common: Pairs) -> None:
        """Mark the facets that the whole group has. Undoing one member's edit revokes nothing."""
        ledger = self._ledger
        for facet, value in anywhere:
            is_shared = value == YES and (facet, value) in common
            if known[facet] == value if facet in known else is_shared:
                stamp, _ = ledger.entries.get(users.key_of(name, facet), (WEAK, ""))
                ledger.keep_later(f"{FILED}{name} {facet}", Entry(stamp, ""))

    def marks(self) -> dict[str, set[str]]:
        """Return the facets whose marks have not lapsed, by user. O(ledger)"""
        entries, marks = self._ledger.entries, dict[str, set[str]]()
        for key, mark in entries.items():
            if key.startswith(FILED):
                name, _, facet = key.removeprefix(FILED).partition(" ")
                stamp, value = entries.get(users.key_of(name, facet), (WEAK, YES))
                if stamp <= mark.stamp and not value.startswith(REMOVED):
                    marks.setdefault(name, set()).add(facet)
        return marks

    def _allows_more(self, facet: str, first: str, second: str) -> bool:
        """Whether one value of the facet ENABLED or RULES may allow what another does not."""
        if facet == ENABLED:
            return (first, second) == ("on", "off")
        try:
            one, other = (
                self._rules.changed(self._rules.new_user(b""), _words(json.loads(text)))
                for text in (first, second)
            )
        except RuleError, TypeError, ValueError:  # the rules of another release
            return True
        catalog = self._rules.catalog
        return not all(any(b.covers(a, catalog) for b in other.selectors) for a in one.selectors)


def _suggest(ledger: Ledger, name: str, facets: Facets) -> None:
    for facet, value in facets.items():
        ledger.suggest(users.key_of(name, facet), value)


def _words(rules: Iterable[object]) -> list[bytes]:
    return [bytes_of(str(rule)) for rule in rules]


def _credentials(facets: Facets) -> Facets:
    return {facet: value for facet, value in facets.items() if is_credential(facet)}


def _withdrawn_key(name: str, facet: str, value: str) -> str:
    return f"{WITHDRAWN}{name} {facet} {fingerprint(value)}"
