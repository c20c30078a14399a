"""Learns where a script without KEYS finds its keys, so that its calls can go to their shard.

Such a script usually builds its key names from ARGV. After it has run across shards with all its
keys in one slot, one of those keys is kept as a *template*: its constant parts, and the positions
of the arguments that the other parts came from. The dispatcher (dispatch/routing.pyx) fills in
the template for each later call.

A template is only a hint. If it is wrong, the shard returns the script, and it is learned anew.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from protocol.slots import key_slot

FIRST_ARGUMENT: Final = 3
SCRIPTS_MAX: Final = 512
"""With more scripts than this, all templates are forgotten."""
KEY_BYTES_MAX: Final = 512
ARGUMENTS_MAX: Final = 32
"""Only this many arguments are searched for in a key."""

Template = tuple[bytes | int, ...]


def learn_home(
    homes: dict[int, Template], calls: list[list[bytes]], keys: Collection[bytes]
) -> None:
    """Note that these script calls have together used `keys`. `homes` is keyed by hash(args[1]).

    Only calls of one script without KEYS count. Its template must explain the slots of all keys.
    """
    first = calls[0]
    if len(first) < FIRST_ARGUMENT or any(
        args[1:3] != [first[1], b"0"] or len(args) != len(first) for args in calls
    ):
        return
    homes.pop(hash(first[1]), None)
    slots = set(map(key_slot, keys))
    if not 0 < len(slots) <= len(calls):
        return
    key = next(iter(keys))[:KEY_BYTES_MAX]
    # The key probably belongs to the call that has the most bytes in common with it.
    searched = slice(FIRST_ARGUMENT, FIRST_ARGUMENT + ARGUMENTS_MAX)
    user = max(calls, key=lambda args: sum(len(arg) for arg in args[searched] if arg in key))
    template = template_of(key, user)
    if slots <= {key_slot(key_from(template, args)) for args in calls}:
        if len(homes) >= SCRIPTS_MAX:
            homes.clear()
        homes[hash(first[1])] = template


def key_from(template: Template, args: list[bytes]) -> bytes:
    parts = (args[part][:KEY_BYTES_MAX] if isinstance(part, int) else part for part in template)
    return b"".join(parts)


def template_of(key: bytes, args: list[bytes]) -> Template:
    """Split `key` into constant bytes and indexes into `args`. Longer arguments match first."""
    parts: list[bytes | int] = [key]
    indexes = range(FIRST_ARGUMENT, min(len(args), FIRST_ARGUMENT + ARGUMENTS_MAX))
    for index in sorted(indexes, key=lambda index: -len(args[index])):
        split: list[bytes | int] = []
        for part in parts:
            if isinstance(part, int) or not args[index]:
                split.append(part)
                continue
            first, *others = part.split(args[index])
            split += [first, *(piece for other in others for piece in (index, other))]
        parts = split
    return tuple(part for part in parts if part != b"")
