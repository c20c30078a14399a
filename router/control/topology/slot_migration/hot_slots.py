"""Finds hot slots that cross-shard commands keep using together, such as those of a job queue.

On one shard, these slots would need no cross-shard transaction. This module counts the slots of
sampled commands (router/worker/batching/sampling), and proposes two kinds of group:

- Hot slots that often appear in the same command, such as a queue's waiting and active lists.
- A hot slot with the less used slots that mostly appear with it, such as a shared queue with each
  consumer's own list.

colocation.py decides whether to move a group.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Final

WINDOW_SECONDS: Final = 10.0
WINDOW_SAMPLES_MAX: Final = 1024
HOT_SAMPLES_MIN: Final = 16
"""A slot is hot once it appears in this many samples of a window."""
GROUP_SAMPLES_MIN: Final = 64
"""A set of hot slots becomes a group once it has appeared in this many more samples."""
PARTNER_SAMPLES_MIN: Final = 8
"""A less used slot joins a hot slot only if they share this many samples of a window."""


@dataclass(eq=False, repr=False)
class HotSlots:
    """Finds groups of hot slots that often appear in the same cross-shard command.

    For each group, it picks a target shard, and calls `ask(slots, shard)` to request the move.
    """

    _shard_of: Callable[[int], int]
    _clock: Callable[[], float]
    _ask: Callable[[list[int], int], None]

    def __post_init__(self) -> None:
        self._slots: Counter[int] = Counter()
        self._groups: Counter[frozenset[int]] = Counter()
        self._sampled: Counter[frozenset[int]] = Counter()  # all slots of a sample, hot or not
        self._window_ends = 0.0
        self._samples = 0

    def note(self, sample: Iterable[int]) -> None:
        """Record which slots one sampled command used, to find slots often used together."""
        now = self._clock()
        if now > self._window_ends or self._samples == WINDOW_SAMPLES_MAX:
            if now < self._window_ends + WINDOW_SECONDS:  # else the traffic has stopped since
                self._unite_partners()
            self._window_ends, self._samples = now + WINDOW_SECONDS, 0
            self._slots.clear()
            self._groups.clear()
            self._sampled.clear()
        self._samples += 1
        slots = frozenset(sample)
        self._sampled[slots] += 1
        self._slots.update(slots)
        group = frozenset(slot for slot in slots if self._slots[slot] >= HOT_SAMPLES_MIN)
        self._groups[group] += 1
        if self._groups[group] == GROUP_SAMPLES_MIN:
            self._unite(group)

    def _unite_partners(self) -> None:
        """Request that each hot slot share a shard with the slots that are mostly used with it.

        An example is a shared queue, and the list that each consumer moves its jobs to.
        """
        stars: dict[int, set[int]] = {}
        for slots, count in self._sampled.items():
            if not slots or count < PARTNER_SAMPLES_MIN:
                continue
            hottest = max(slots, key=self._slots.__getitem__)
            if self._slots[hottest] >= HOT_SAMPLES_MIN + GROUP_SAMPLES_MIN:
                partners = (slot for slot in slots if self._slots[slot] < 2 * count)
                stars.setdefault(hottest, {hottest}).update(partners)
        # Request all partners at once, since each alone has too little traffic to justify a move.
        for star in stars.values():
            self._unite(star)

    def _unite(self, slots: Collection[int]) -> None:
        """Request that `slots` move to the shard that has the largest part of their traffic.

        Do nothing if they are all on one shard.
        """
        # Weighing by traffic keeps a hot slot with the slots that were moved to it earlier.
        shards: Counter[int] = Counter()
        for slot in sorted(slots, key=lambda slot: (-self._slots[slot], slot)):
            shards[self._shard_of(slot)] += self._slots[slot]
        if len(shards) > 1:
            self._ask(sorted(slots), shards.most_common(1)[0][0])
