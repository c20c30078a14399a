"""Finds a command's keys and their access flags, for COMMAND GETKEYS and GETKEYSANDFLAGS.

The hot path uses a faster Cython implementation, which finds the keys without their flags. The
two differ in one case, as their counterparts in redis-server do: if a command such as XREAD lists
streams but omits their IDs, only this module reports those keys.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import replace

from protocol.commands import Command, Keys

COMPARISONS = (b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE")
LEADING_NUMBER = re.compile(rb"[ \t-\r]*\+?0*(\d{1,9})(?!\d)")

Positions = list[tuple[int, Keys]]
"""The argument index and key spec of each key."""


def key_positions(command: Command, args: Sequence[bytes]) -> Positions | None:
    """Return (argument index, key spec) for each key in `args`, in the order of the specs.

    Return None if the arguments are invalid. O(arguments)
    """
    look = LOOKED_AT.get(command.name)
    if look is not None:  # the keys or their flags depend on the options, as in SORT
        return look(command, args)
    return _by_specs(command, args)


def _by_specs(command: Command, args: Sequence[bytes]) -> Positions | None:
    found: Positions = []
    for spec in command.keys:
        flags = spec.flags.lower().split()
        if "not_key" in flags or (spec.first == 0 and not spec.keyword):
            continue
        begin = _keyword_end(spec, args) if spec.keyword else spec.first
        if begin is None:
            continue
        bounds = _bounds(spec, begin, args)
        if bounds is None:
            return None
        first, last = bounds
        if last >= len(args) or last < first:
            return None
        found += [(index, spec) for index in range(first, last + 1, spec.step)]
    return found


def _keyword_end(spec: Keys, args: Sequence[bytes]) -> int | None:
    """Return the index after the spec's keyword in `args`, or None if the keyword is absent.

    The search goes backwards if `spec.first` is negative.
    """
    wanted = spec.keyword.upper().encode()
    if spec.first >= 0:
        indexes = range(spec.first, len(args) - 1)
    else:
        indexes = range(len(args) + spec.first, 1, -1)
    for index in indexes:
        if 0 < index < len(args) and args[index].upper() == wanted:
            return index + 1
    return None


def _bounds(spec: Keys, begin: int, args: Sequence[bytes]) -> tuple[int, int] | None:
    count = len(args)
    if spec.count_at:
        if spec.count_at >= count:
            return None
        # Parse the count as leniently as redis-server does. The command may still reject it.
        number = LEADING_NUMBER.match(args[spec.count_at])
        if number is None:
            return None
        return spec.first, spec.first + (int(number[1]) - 1) * spec.step
    if spec.keyword:
        last = spec.last or 0  # relative to the keyword, as in COMMAND INFO
        if last >= 0:
            return begin, begin + last
        if spec.limit > 1:
            return begin, begin + (count - begin) // spec.limit + last
        return begin, count + last
    last = spec.last_index
    if last >= 0:
        return begin, last
    if spec.limit > 1:
        return begin, begin + (count - begin) // spec.limit + last
    return begin, count + last


def _compares(options: Sequence[bytes]) -> bool:
    return any(word.upper() in COMPARISONS for word in options)


def _delex(command: Command, args: Sequence[bytes]) -> Positions | None:
    """Return [(position, key spec)] for DELEX's key.

    The key is flagged RW (read and write) if DELEX has a condition, and otherwise RM (remove).
    """
    return [(1, Keys(1, flags="RW delete" if _compares(args[2:]) else "RM delete"))]


def _set(command: Command, args: Sequence[bytes]) -> Positions | None:
    """Return [(position, key spec)] for SET's key.

    The spec's flags depend on the options: SET reads the old value only with GET or an IF* option.
    """
    spec = command.keys[0]
    if not any(word.upper() == b"GET" for word in args[3:]):
        spec = replace(spec, flags="RW update" if _compares(args[3:]) else "OW update")
    else:
        spec = replace(spec, flags="RW access update")
    return [(spec.first, spec)]


def _bitfield(command: Command, args: Sequence[bytes]) -> Positions | None:
    """Return the position and flags of BITFIELD's key: RO for a read-only call, otherwise RW.

    A call is read-only if every operation is a GET or OVERFLOW with all of its arguments.
    """
    spec = command.keys[0]
    following = {b"GET": 2, b"OVERFLOW": 1}
    at = 2
    while at < len(args):
        needed = following.get(args[at].upper())
        if needed is None or at + needed >= len(args):
            return [(spec.first, replace(spec, flags="RW access update"))]
        at += 1 + needed
    return [(spec.first, replace(spec, flags="RO access"))]


def _sort(command: Command, args: Sequence[bytes]) -> Positions | None:
    """Return (argument index, key spec) for SORT's source key, and its last STORE key if any."""
    following = {b"LIMIT": 2, b"BY": 1, b"GET": 1}
    target = 0
    at = 2
    while at < len(args):
        word = args[at].upper()
        if word == b"STORE" and at + 1 < len(args):
            target = at + 1
        at += 1 + following.get(word, 0)
    found = [(1, replace(command.keys[0], flags="RO access"))]
    if target:
        found.append((target, Keys(target, flags="OW update")))
    return found


def _migrate(command: Command, args: Sequence[bytes]) -> Positions | None:
    """Find the keys of MIGRATE: either its key argument, or the list after KEYS.

    Return None if it has both a nonempty key argument and KEYS.
    """
    spec = replace(command.keys[0], flags="RW access delete")
    following = {b"AUTH": 1, b"AUTH2": 2}
    # As in Redis, KEYS is ignored if it occurs only as the last argument.
    at = 6 if any(word.upper() == b"KEYS" for word in args[1:-1]) else len(args)
    while at < len(args):
        word = args[at].upper()
        if word == b"KEYS":
            return None if args[3] else [(index, spec) for index in range(at + 1, len(args))]
        at += 1 + following.get(word, 0)
    return [(3, spec)]


LOOKED_AT: dict[str, Callable[[Command, Sequence[bytes]], Positions | None]] = {
    "BITFIELD": _bitfield,
    "DELEX": _delex,
    "MIGRATE": _migrate,
    "SET": _set,
    "SORT": _sort,
}
