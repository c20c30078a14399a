"""Tracks the CLIENT PAUSE state in the router. A pause applies to the whole server."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from actors.ipc.messages import Pause
from sessions.host.clients import FENCE, PAUSE_MODES

INDEFINITE_SECONDS: Final = 365 * 86400.0


@dataclass(slots=True)
class ClientPause:
    """Combines CLIENT PAUSE and the server's internal pauses into one mode and end time.

    That result is sent to the workers and shards. They share a clock, so each ends the pause by
    itself at that time.
    """

    mode: str = ""
    until: float = 0.0  # in seconds, by `clock`
    clock: Callable[[], float] = time.monotonic
    holds: dict[str, float] = field(default_factory=dict)  # internal pauses: reason -> end time
    for_block: str = ""  # the pause mode that a running EXEC with admin commands needs, or ""
    for_snapshot: bool = False  # writes are paused to keep the replication offset for a snapshot
    fenced_until: float = 0.0  # end of the write pause during a stall (membership/stalls.py), or 0
    block_ended: asyncio.Event = field(default_factory=asyncio.Event)
    _announced: tuple[str, float] = "", 0.0

    @property
    def is_held(self) -> bool:
        return any(until > self.clock() for until in self.holds.values())

    def hold(self, reason: str, seconds: float | None = None) -> None:
        """Pause writes for an internal reason, such as a failover, for `seconds` or indefinitely.

        CLIENT UNPAUSE does not end this pause.
        """
        self.holds[reason] = self.clock() + (INDEFINITE_SECONDS if seconds is None else seconds)

    @property
    def is_fenced(self) -> bool:
        return bool(self.fenced_until)

    def fence(self, is_fenced: bool) -> None:
        """Start (if `is_fenced`) or end an indefinite pause of all writes except PUBLISH.

        A primary uses this while one of its processes is stalled.
        """
        # PUBLISH is exempt because a sentinel's PINGs would queue behind its paused hello message.
        self.fenced_until = self.clock() + INDEFINITE_SECONDS if is_fenced else 0.0

    @property
    def state(self) -> tuple[str, float]:
        """The effective pause mode and end time, or ("", 0) if nothing is paused."""
        if self.until <= self.clock():
            self.end()
        if needed := self.for_block or ("write" if self.for_snapshot else ""):
            mode = max(self.mode, needed, key=PAUSE_MODES.index)
            return mode, self.clock() + INDEFINITE_SECONDS
        if self.is_held:
            return self.mode or "write", max(self.until, self.fenced_until, *self.holds.values())
        if self.is_fenced:
            return self.mode or FENCE, self.fenced_until
        return self.mode, self.until

    @property
    def is_outdated(self) -> bool:
        """Whether the pause state has changed since it was last sent to the workers and shards.

        Time alone can change it, as when CLIENT PAUSE ALL expires during a longer write pause.
        """
        return self.state != self._announced

    def announcement(self, *, at_once: bool = False) -> Pause:
        """Return the control message with the current pause state, and record that state as sent.

        A process replies to the message once its commands in flight have finished, or immediately
        if `at_once` is set.
        """
        mode, until = self._announced = self.state
        return {"op": "pause", "mode": mode, "until": until, "at_once": at_once}

    async def after_block(self) -> None:
        """If an EXEC that contains admin commands is running, wait until it has ended."""
        if self.for_block:
            self.block_ended.clear()
            await self.block_ended.wait()

    def extend(self, mode: str, seconds: float) -> None:
        """Pause clients in `mode` ("write" or "all") for `seconds` from now.

        If a pause is already in effect, keep the stricter mode and the later end time.
        """
        before, until = (self.mode, self.until) if self.until > self.clock() else ("", 0.0)
        self.mode = max(before, mode, key=PAUSE_MODES.index)
        self.until = max(until, self.clock() + seconds)

    def end(self) -> None:
        """End the pause that CLIENT PAUSE started."""
        self.mode, self.until = "", 0.0
