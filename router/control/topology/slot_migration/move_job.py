"""Defines `Job`, which records one request to move slots to a shard, and its progress."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass, field
from typing import Any

from router.control.topology.slot_pauses import PauseBudget


@dataclass(slots=True)
class Job:
    """A request to move slots to a shard, and its progress."""

    id: int
    slots: list[int]  # the slots not yet moved
    target: int
    total: int
    state: str = "waiting"  # "moving", "done", "cancelled", "failed"
    error: str = ""
    in_place: list[int] = field(default_factory=list)  # requested slots that the target already had
    bytes_per_second: int = 0  # the rate limit; 0: unlimited
    keys_at_once: int = 0  # approximate keys per step; 0: as many as fit
    step_bytes: int = 0  # bytes that the target can store in one short step; 0: unknown
    bytes_max: int = 0  # the job is cancelled once it has copied more; 0: no limit
    is_optional: bool = False  # started by `auto-unite`, so it fails rather than delay clients
    budget: PauseBudget | None = None  # limits the pauses of an automatic resize
    is_automatic: bool = False  # no operator asked for it, so its limits are stricter
    is_forced: bool = False  # an operator named this one slot, and so accepts a long pause
    immovable: dict[int, str] = field(default_factory=dict)  # slots that stay, and why
    is_refused: bool = False  # it failed because of a limit
    is_admitted: bool = False  # its whole plan was found to fit
    pinned: int = 0  # bytes of collections copied so far, beyond the target's holes
    shortage: str = ""  # why the running copy must be aborted
    copied_until: float = 0.0  # loop time until which the rate limit is used up
    keys: int = 0  # keys copied so far
    bytes: int = 0
    pauses: list[float] = field(default_factory=list)  # the length of each pause, in seconds
    longest_wait: float = 0.0  # for a reply from the source or the target, in seconds
    early_wait: float = 0.0  # the same, before anything was copied
    started: float = 0.0  # monotonic
    ended: float = 0.0
    has_ended: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_under_way(self) -> bool:
        """Whether the job is queued or running, and so can be cancelled."""
        return self.state in ("waiting", "moving")

    @property
    def longest_pause(self) -> float:
        """The longest time that clients waited, for a cutover or for a busy shard, in seconds."""
        # A job that has copied nothing gave the shards no work, unless they met an immovable slot.
        return max([self.longest_wait, self.early_wait if self.immovable else 0.0, *self.pauses])

    @property
    def only_left_slots(self) -> bool:
        """Whether the job failed only in that its immovable slots have stayed."""
        return self.is_refused and self.immovable.keys() >= set(self.slots)

    def figures(self) -> dict[str, Any]:
        """Return the job's progress, for shardctl."""
        until = self.ended or time.monotonic()
        return {
            "id": self.id,
            "state": self.state,
            "error": self.error,
            "target": self.target,
            "slots": self.total,
            "slots_moved": self.total - len(self.slots),
            "keys": self.keys,
            "bytes": self.bytes,
            "seconds": round(until - self.started, 3) if self.started else 0.0,
            "pause_ms_max": round(self.longest_pause * 1000, 1),
        }
