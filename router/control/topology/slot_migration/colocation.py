"""Implements `auto-unite`, which moves hot slots whose keys are used together to one shard.

Commands on those keys then need no cross-shard transaction. hot_slots.py finds the slots, and a
normal slot migration moves them. They are then pinned to their shard for a while, so that they do
not move back and forth.

Nothing moves in cluster mode, where the operator and the clients care which node owns a slot.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from protocol.slots import SLOTS
from router.common.log import logger
from router.config import Config
from router.control.topology.retry import MoveError
from router.control.topology.slot_migration.hot_slots import HotSlots
from router.control.topology.slot_migration.move_job import Job
from router.control.topology.slot_migration.mover import SlotMover

STAYS_SECONDS: Final = 600.0
BACKOFF_SECONDS: Final = 2.0
"""The backoff after a move that would have delayed clients. It doubles up to STAYS_SECONDS."""
SHARE_MAX: Final = 1.25
"""Co-location may give a shard at most this multiple of its share of the slots."""
BYTES_MAX: Final = 64 << 20
"""Larger slots stay where they are, and the rest of their group moves to them instead."""


class Colocator:
    """Implements `auto-unite`: moves hot slots whose keys are used together to one shard."""

    def __init__(self, config: Config, moves: SlotMover) -> None:
        self._config = config
        self._moves = moves
        self._backoff_seconds = 0.0
        self._retry_at = 0.0
        self._pinned_until: dict[int, float] = {}
        self._last: tuple[Job, Sequence[int]] | None = None  # the last move, and its group
        self._advised = False
        self._hot = HotSlots(lambda slot: moves.owners[slot], time.monotonic, self.unite)

    def note(self, samples: Iterable[Sequence[int]]) -> None:
        """Count a worker's samples to find hot slots. A sample lists one request's slots."""
        for slots in samples:
            self._hot.note(slots)

    def unite(self, slots: Sequence[int], shard: int, now: float | None = None) -> None:
        """Try to move `slots`, whose keys are often used together, to one shard in the background.

        The target is `shard`, unless a recent call has already placed one of the slots. Then the
        others join that slot. The request may be ignored, for example if `auto-unite` is off or
        another migration is running. `now` overrides the monotonic clock.
        """
        if self._config["cluster-enabled"]:
            return
        if not self._config["auto-unite"]:
            if not self._advised:
                self._advised = True
                logger.info(
                    "Hot keys on different shards are often used together. "
                    "Set 'auto-unite yes' to speed this up by moving their slots to one shard."
                )
            return
        if not all(job.has_ended.is_set() for job in self._moves.jobs):
            return  # the owners are about to change; the group will be found again
        now = time.monotonic() if now is None else now
        self._review_last()
        if now < self._retry_at:
            return
        owners = self._moves.owners
        pinned = {owners[slot] for slot in slots if now < self._pinned_until.get(slot, now)}
        if len(pinned) > 1:
            return
        target = next(iter(pinned), shard)
        strays = [slot for slot in slots if owners[slot] != target]
        shares = Counter(owners)
        if not strays or shares[target] + len(strays) > SHARE_MAX * SLOTS / len(shares):
            return
        try:
            job = self._moves.begin(strays, target)
        except MoveError as error:
            logger.warning("Cannot co-locate slots: %s", error)
            return
        job.bytes_max, job.is_optional = BYTES_MAX, True
        self._last = job, slots
        logger.info("auto-unite: moving hot slots %s to shard %d", strays, target)

    def _review_last(self) -> None:
        """Act on the outcome of the last slot move that `auto-unite` started.

        If it failed, delay the next one. Otherwise, keep its slots from moving again for
        STAYS_SECONDS.
        """
        if self._last is None:
            return
        (job, group), self._last = self._last, None
        if job.state == "failed":
            self._backoff_seconds = min(2 * self._backoff_seconds or BACKOFF_SECONDS, STAYS_SECONDS)
            self._retry_at = job.ended + self._backoff_seconds
        else:
            self._backoff_seconds = 0.0
            # `job.slots` has the slots that did not move. Pin only those if the job was cancelled.
            self._pinned_until.update(dict.fromkeys(job.slots or group, job.ended + STAYS_SECONDS))
