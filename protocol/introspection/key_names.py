"""Abbreviates long key names in the lists of big and hot keys, which bounds their memory."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

NAME_BYTES_MAX: Final = 512
"""A listed name that is longer than this is an abbreviation."""


def abbreviation(start: bytes, length: int, slot: int) -> bytes:
    """Return the listed name of a key of `length` bytes, given its first NAME_BYTES_MAX."""
    return b"%b... (%d more bytes, slot %d)" % (start, length - len(start), slot)


def listed_slot(name: bytes, key_slot: Callable[[bytes], int]) -> int:
    """Return the slot of a listed key. An abbreviation states it, as it would hash to another."""
    return key_slot(name) if len(name) <= NAME_BYTES_MAX else int(name.rpartition(b" ")[2][:-1])
