"""Represents slot sets as integers, with bit n for slot n, so that set operations run in C."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Final

from protocol.slots import SLOTS

ALL: Final = (1 << SLOTS) - 1
BYTES: Final = SLOTS // 8
_NONZERO: Final = re.compile(b"\1")
_TO_FLAG: Final = bytes(map(bool, range(256)))
_BITS: Final = [[bit for bit in range(8) if byte >> bit & 1] for byte in range(256)]


def span(first: int, last: int) -> int:
    return (2 << last) - (1 << first)


def of(slots: Iterable[int]) -> int:
    data = bytearray(BYTES)
    for slot in slots:
        data[slot >> 3] |= 1 << (slot & 7)
    return int.from_bytes(data, "little")


def lowest(slots: int) -> int:
    return (slots & -slots).bit_length() - 1


@lru_cache(maxsize=32)
def ranges(slots: int) -> tuple[tuple[int, int], ...]:
    """Return the slots of a bitmap as inclusive (first, last) ranges, in ascending order."""
    # The XOR sets a bit at the first slot of each range, and one just past its last slot.
    data = (slots ^ slots << 1).to_bytes(BYTES + 1, "little")
    places = map(re.Match.start, _NONZERO.finditer(data.translate(_TO_FLAG)))
    edges = iter([8 * at + bit for at in places for bit in _BITS[data[at]]])
    return tuple([(first, next(edges) - 1) for first in edges])


def members(slots: int) -> Iterator[int]:
    for first, last in ranges(slots):
        yield from range(first, last + 1)


@lru_cache(maxsize=4)
def encode(slots: int) -> bytes:
    return slots.to_bytes(BYTES, "little")


@lru_cache(maxsize=1024)
def decode(data: bytes) -> int:
    """Convert a wire bitmap to an integer. Cached, as every packet repeats its sender's slots."""
    return int.from_bytes(data, "little")
