"""One request to move slots to a shard, and its progress."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass, field
from typing import Any


@dataclass(slots=True)
class Job:
    """One wish to have slots in a shard, and how far it is."""

    id: int
    slots: list[int]  # those that are still elsewhere
    target: int
    total: int
    state: str = "waiting"  # "moving", "done", "cancelled", "failed"
    error: str = ""
    bytes_per_second: int = 0  # the most that is copied; 0: as fast as it goes
    keys_at_once: int = 0  # about so many are copied in one step; 0: what fits
    bytes_max: int = 0  # the job is cancelled once it has copied more; 0: no limit
    is_optional: bool = False  # nobody asked for it, so it fails rather than delay clients
    too_large: set[int] = field(default_factory=set)  # slots that there is no memory to copy
    copied_until: float = 0.0  # by the loop's clock: when, at that rate, all is copied that is
    keys: int = 0  # copied
    bytes: int = 0
    pauses: list[float] = field(default_factory=list)  # seconds for which commands had to wait
    started: float = 0.0  # monotonic
    ended: float = 0.0
    has_ended: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_under_way(self) -> bool:
        """Whether it may still be cancelled."""
        return self.state in ("waiting", "moving")

    def figures(self) -> dict[str, Any]:
        """For shardctl."""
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
            "pause_ms_max": round(max(self.pauses, default=0.0) * 1000, 1),
        }
