"""Hints that a worker has learned from earlier batches. A wrong hint only costs time."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, TypeVar

REMEMBERED_MAX: Final = 10_000
BACKOFF_RUNS: Final = 31
CONTENDED_BATCHES: Final = 64
CONTENDED_BYTES_MAX: Final = 512  # of a script's key names

V = TypeVar("V")


def remember(notes: OrderedDict[int, V], name: bytes, value: V) -> None:
    """Store a value, evicting the oldest beyond REMEMBERED_MAX."""
    notes[hash(name)] = value
    notes.move_to_end(hash(name))
    if len(notes) > REMEMBERED_MAX:
        notes.popitem(last=False)


def count_down(runs: OrderedDict[int, int], name: bytes) -> bool:
    left = runs.pop(hash(name), 0)
    if left > 1:
        runs[hash(name)] = left - 1
    return left > 0


class Hints:
    """Indexed by the hash of a request's name: its script, or else its first key."""

    def __init__(self) -> None:
        self.backoff: OrderedDict[int, int] = OrderedDict()  # runs left outside batches
        self.costly: OrderedDict[int, int] = OrderedDict()  # the same, if they would be alone
        self.ready: OrderedDict[int, None] = OrderedDict()  # blocking commands that found data
        self.streak = 0  # consecutive blocking commands that found data, on any keys
        self.contended: OrderedDict[int, tuple[set[bytes], int]] = OrderedDict()  # batches left
        self.last_home = -1  # the shard that was last chosen to execute a batch

    def found_data(self, first_key: bytes) -> None:
        """A blocking command did not have to block, so the next one probably will not either."""
        remember(self.ready, first_key, None)
        self.streak += 1

    def back_off(self, name: bytes) -> None:
        """A request could not run in a batch. Spare the next ones the attempt."""
        remember(self.backoff, name, BACKOFF_RUNS)
        self.ready.pop(hash(name), None)
        self.streak = 0

    def skips(self, name: bytes) -> bool:
        """Whether to skip this attempt, which counts it."""
        return count_down(self.backoff, name)

    def found_costly(self, script: bytes) -> None:
        """A batch has copied more than is worthwhile for a single script."""
        remember(self.costly, script, BACKOFF_RUNS)

    def is_costly(self, script: bytes) -> bool:
        return count_down(self.costly, script)

    def found_contended(self, script: bytes, keys: set[bytes]) -> None:
        """A batch has repeatedly failed to lock these undeclared keys without waiting."""
        keys = keys | self.contended.get(hash(script), (set(), 0))[0]
        if sum(map(len, keys)) <= CONTENDED_BYTES_MAX:
            remember(self.contended, script, (keys, CONTENDED_BATCHES))

    def take_contended(self, script: bytes) -> set[bytes]:
        """The undeclared keys that a batch should lock from the start, which counts it."""
        keys, left = self.contended.pop(hash(script), (set(), 0))
        if left > 1:
            self.contended[hash(script)] = keys, left - 1
        return keys
