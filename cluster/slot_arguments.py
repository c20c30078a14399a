"""Parses the slot arguments of CLUSTER subcommands. Invalid ones raise CommandError."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from protocol.errors import CommandError, wrong_count
from protocol.numbers import parse_int64
from protocol.slots import SLOTS

BAD_SLOT: Final = b"ERR Invalid or out of range slot"
BAD_ACTION: Final = b"ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP"


def slot_of(word: bytes) -> int:
    slot = parse_int64(word)
    if slot is None or not 0 <= slot < SLOTS:
        raise CommandError(BAD_SLOT)
    return slot


def single_slots(args: list[bytes]) -> list[tuple[int, int]]:
    """Parse the slot arguments of ADDSLOTS or DELSLOTS into (slot, slot) ranges."""
    slots = [slot_of(word) for word in args[2:]]
    return [(slot, slot) for slot in slots]


def slot_ranges(args: list[bytes]) -> Iterator[tuple[int, int]]:
    """Yield the (first, last) ranges of ADDSLOTSRANGE or DELSLOTSRANGE.

    Parsing is lazy, so that errors are reported in the same order as in Redis.
    """
    if len(args) % 2:
        raise wrong_count(b"|".join(args[:2]))
    for at in range(2, len(args), 2):
        yield slot_of(args[at]), slot_of(args[at + 1])
