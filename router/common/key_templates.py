"""Describes how a script without KEYS builds a key: from constant parts and its arguments."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from protocol.slots import key_slot

FIRST_ARGUMENT: Final = 3
KEY_BYTES_MAX: Final = 512
ARGUMENTS_MAX: Final = 32
"""Only this many arguments are searched for in a key."""

Template = tuple[bytes | int, ...]


def predicts(template: Template, args: list[bytes], keys: Collection[bytes]) -> bool:
    if any(isinstance(part, int) and part >= len(args) for part in template):
        return False
    return {key_slot(key_from(template, args))} == set(map(key_slot, keys))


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
