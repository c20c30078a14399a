"""Finds hot keys that cross-shard commands keep using together, such as the lists of a job queue.

On one shard they would need no transaction. The router decides whether to co-locate their slots
(router/control/topology/uniting). Keys that are used once, or with different partners each time,
never qualify.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from protocol.slots import key_slot

KEYS_MAX: Final = 24
WINDOW_SECONDS: Final = 10.0
WINDOW_SAMPLES_MAX: Final = 1024
HOT_SAMPLES_MIN: Final = 16
"""A slot is hot once it appears in so many samples of a window."""
GROUP_SAMPLES_MIN: Final = 64
"""The same set of hot slots must then appear in so many more."""


class Uniting:
    """The counts of one worker. `ask` gets a group of slots and the shard that has most of them."""

    def __init__(
        self,
        shard_of: Callable[[int], int],
        clock: Callable[[], float],
        ask: Callable[[list[int], int], None],
    ) -> None:
        self._shard_of = shard_of
        self._clock = clock
        self._ask = ask
        self._slots: Counter[int] = Counter()
        self._groups: Counter[frozenset[int]] = Counter()
        self._window_ends = 0.0
        self._samples = 0

    def note(self, keys: Iterable[bytes]) -> None:
        """Count the keys of one sampled command."""
        now = self._clock()
        if now > self._window_ends or self._samples == WINDOW_SAMPLES_MAX:
            self._window_ends, self._samples = now + WINDOW_SECONDS, 0
            self._slots.clear()
            self._groups.clear()
        self._samples += 1
        slots = set(map(key_slot, islice(keys, KEYS_MAX)))
        self._slots.update(slots)
        group = frozenset(slot for slot in slots if self._slots[slot] >= HOT_SAMPLES_MIN)
        self._groups[group] += 1
        if self._groups[group] == GROUP_SAMPLES_MIN:
            shards = Counter(map(self._shard_of, sorted(group)))
            if len(shards) > 1:
                self._ask(sorted(group), shards.most_common(1)[0][0])
