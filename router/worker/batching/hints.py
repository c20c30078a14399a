"""Remembers how earlier cross-shard requests fared, to decide how to batch similar ones.

A wrong hint only costs time.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, TypeVar

REMEMBERED_MAX: Final = 10_000
BACKOFF_RUNS: Final = 31
CONTENDED_BATCHES: Final = 64
CONTENDED_BYTES_MAX: Final = 512  # limit on the contended key names kept for one script

V = TypeVar("V")


def remember(notes: OrderedDict[int, V], name: bytes, value: V) -> None:
    """Store `value` under the hash of `name`, evicting the oldest entry beyond REMEMBERED_MAX."""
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
    """Batching hints, indexed by the hash of a request's name: its script, or its first key."""

    def __init__(self) -> None:
        self.backoff: OrderedDict[int, int] = OrderedDict()  # requests left that skip batching
        # The same for scripts, but only when they would be alone in their batch.
        self.costly: OrderedDict[int, int] = OrderedDict()
        self.ready: OrderedDict[int, None] = OrderedDict()  # blocking commands that found data
        self.streak = 0  # consecutive blocking commands that found data, on any keys
        # By script: the keys to lock up front, and for how many more batches.
        self.contended: OrderedDict[int, tuple[set[bytes], int]] = OrderedDict()
        self.last_home = -1  # the shard that was last chosen to execute a batch

    def found_data(self, first_key: bytes) -> None:
        """Record that a blocking command found data, so the next one probably will not block."""
        remember(self.ready, first_key, None)
        self.streak += 1

    def back_off(self, name: bytes) -> None:
        """Record that a request could not be batched, so the next ones with `name` do not try."""
        remember(self.backoff, name, BACKOFF_RUNS)
        self.ready.pop(hash(name), None)
        self.streak = 0

    def skips(self, name: bytes) -> bool:
        """Return whether this request should skip batching, and count down its backoff."""
        return count_down(self.backoff, name)

    def found_costly(self, script: bytes) -> None:
        """Record that running this script alone in a batch copied too much data between shards."""
        remember(self.costly, script, BACKOFF_RUNS)

    def is_costly(self, script: bytes) -> bool:
        return count_down(self.costly, script)

    def found_contended(self, script: bytes, keys: set[bytes]) -> None:
        """Record a script's undeclared keys that batches keep finding locked by others."""
        keys = keys | self.contended.get(hash(script), (set(), 0))[0]
        if sum(map(len, keys)) <= CONTENDED_BYTES_MAX:
            remember(self.contended, script, (keys, CONTENDED_BATCHES))

    def take_contended(self, script: bytes) -> set[bytes]:
        """Return the undeclared keys that a batch should lock up front for this script.

        The keys are forgotten after CONTENDED_BATCHES calls.
        """
        keys, left = self.contended.pop(hash(script), (set(), 0))
        if left > 1:
            self.contended[hash(script)] = keys, left - 1
        return keys
