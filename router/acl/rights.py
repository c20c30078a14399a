"""Treats ACL selectors as sets of single rights, to compare and combine them. No I/O."""

from __future__ import annotations

import copy
from collections.abc import Collection, Iterable, Sequence
from enum import IntEnum, auto
from functools import lru_cache
from typing import Final, NamedTuple

from protocol.introspection.admin_rights import GOVERNING_COMMANDS
from router.acl.catalog import Catalog
from router.acl.rules import BOTH, READ, WRITE, Selector, pattern_covers


class Kind(IntEnum):
    READ = auto()
    WRITE = auto()
    CHANNEL = auto()
    COMMAND = auto()
    FIRST_ARGUMENT = auto()  # such as "select|0"
    FUTURE_COMMANDS = auto()


class Right(NamedTuple):
    kind: Kind
    name: bytes = b""


Rights = frozenset[Right]

ACCESS: Final = {Kind.READ: READ, Kind.WRITE: WRITE}
FUTURE: Final = Right(Kind.FUTURE_COMMANDS)


def rights_of(selector: Selector, catalog: Catalog) -> Rights:
    keys = selector.key_patterns()
    rights = [Right(kind, key) for kind, bit in ACCESS.items() for key in keys if keys[key] & bit]
    rights += (Right(Kind.CHANNEL, pattern) for pattern in selector.channel_patterns())
    for name, words in selector.firsts.items():
        rights += (Right(Kind.FIRST_ARGUMENT, b"%b|%b" % (name.encode(), x.lower())) for x in words)
    rights += [FUTURE] * selector.future
    return _commands(selector.allowed_commands(catalog), catalog).union(rights)


@lru_cache(maxsize=32)  # thousands of users tend to share a few sets of commands
def _commands(bits: int, catalog: Catalog) -> Rights:
    names = (name for name, entry in catalog.entries.items() if entry.bit & bits)
    return frozenset(Right(Kind.COMMAND, name.encode()) for name in names)


def within(rights: Rights, others: Rights) -> Rights:
    """Return those `rights` that `others` surely include, as ~app:* includes ~app:1."""

    def is_implied(right: Right) -> bool:
        if right.kind is Kind.FIRST_ARGUMENT:
            return Right(Kind.COMMAND, right.name.partition(b"|")[0]) in others
        return right.kind in (*ACCESS, Kind.CHANNEL) and any(
            kind is right.kind and pattern_covers(name, right.name) for kind, name in others
        )

    return (rights & others).union(filter(is_implied, rights - others))


def common(first: Rights, second: Rights) -> Rights:
    return within(first, second) | within(second, first)


def is_covered(rights: Rights, selectors: Iterable[Rights]) -> bool:
    """Whether one of the `selectors` has all the `rights`."""
    return any(within(rights, one) == rights for one in selectors)


def selector_with(rights: Rights, models: Sequence[Selector], catalog: Catalog) -> Selector:
    """Return a selector with exactly these `rights`, in words like those of one of the `models`."""
    for model in models:
        if rights_of(model, catalog) == rights:
            return model
    blank = Selector()
    blank.apply(b"+@all" if FUTURE in rights else b"-@all", catalog)
    named = {rule[2:].decode() for one in models for rule in one.rules if rule[1:2] == b"@"}
    categories = sorted(named.intersection(catalog.categories))
    drafts = (copy.deepcopy(one) for one in (*models, blank) if one.future == blank.future)
    selector = min(
        (_with_commands(one, rights, categories, catalog) for one in drafts),
        key=lambda one: len(one.rules),
    )
    keys = dict[bytes, int]()
    for kind, access in ACCESS.items():
        for pattern in _names(rights, kind):
            keys[pattern] = keys.get(pattern, 0) | access
    channels = _names(rights, Kind.CHANNEL)
    selector.all_keys, selector.all_channels = keys.get(b"*") == BOTH, b"*" in channels
    selector.keys = {} if selector.all_keys else keys
    selector.channels = {} if selector.all_channels else dict.fromkeys(channels)
    return selector


def _with_commands(
    selector: Selector, rights: Rights, categories: Collection[str], catalog: Catalog
) -> Selector:
    """Add the rules to `selector` that leave it with the commands in `rights`, and return it."""
    wanted = catalog.bits_of(name.decode() for name in _names(rights, Kind.COMMAND))
    for category in categories:  # this denies the commands that a later release adds to it, too
        if (bits := catalog.category_bits[category]) & selector.commands and not bits & wanted:
            selector.apply(b"-@" + category.encode(), catalog)
    for name in list(selector.firsts):
        selector.apply(b"-" + name.encode(), catalog)
    allowed = selector.allowed_commands(catalog)
    # A rule for a command also affects its subcommands, and those that it governs.
    for name in sorted(catalog.entries, key=GOVERNING_COMMANDS.__contains__):
        if (bit := catalog.entries[name].bit) & (wanted ^ allowed):
            selector.apply((b"+" if bit & wanted else b"-") + name.encode(), catalog)
            allowed = selector.allowed_commands(catalog)
    for call in _names(rights, Kind.FIRST_ARGUMENT):
        selector.apply(b"+" + call, catalog)
    return selector


def _names(rights: Rights, kind: Kind) -> list[bytes]:
    return sorted(right.name for right in rights if right.kind is kind)
