"""Remembers what could not be batched lately, so that it does not pay for the attempt each time."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, TypeVar

REMEMBERED_MAX: Final = 10_000

K = TypeVar("K")
V = TypeVar("V")


def remember(notes: OrderedDict[K, V], name: K, value: V) -> None:
    """Store a value, evicting the oldest beyond REMEMBERED_MAX."""
    notes[name] = value
    notes.move_to_end(name)
    if len(notes) > REMEMBERED_MAX:
        notes.popitem(last=False)


class Backoff:
    """Skips the next `runs` attempts for a name (a script or a key)."""

    def __init__(self, runs: int) -> None:
        self._runs = runs
        self._left: OrderedDict[int, int] = OrderedDict()  # by hash: a script may be large

    def __bool__(self) -> bool:
        return bool(self._left)

    def start(self, name: bytes) -> None:
        remember(self._left, hash(name), self._runs)

    def clear(self) -> None:
        self._left.clear()

    def skips(self, name: bytes) -> bool:
        """Whether to skip this attempt, which counts it."""
        left = self._left.pop(hash(name), 0)
        if left > 1:
            self._left[hash(name)] = left - 1
        return left > 0
