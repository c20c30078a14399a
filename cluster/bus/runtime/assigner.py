"""Keeps the server in step with the bus, with one assignment in flight at a time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

from actors.ipc.control import ControlClosed, ControlFailure
from cluster.bus.core import assignment
from cluster.bus.core.assignment import Assignment
from cluster.bus.core.state import State

RETRY_SECONDS: Final = 0.5


class Assigner:
    def __init__(self, state: State, apply: Callable[[Assignment], Awaitable[None]]) -> None:
        self.current_at = 0  # the server knows everything that the bus knew at this time
        self._state = state
        self._apply = apply
        self._applied_version = 0
        self._due = asyncio.Event()
        self._progress = asyncio.Condition()

    def committed(self) -> None:
        if self._applied_version == self._state.version:
            self.current_at = self._state.now
        else:
            self._due.set()

    async def run(self) -> None:
        state, applied = self._state, None
        while await self._due.wait():
            self._due.clear()
            if state.dirty:  # the server acts only on what a restart would find in the file
                continue
            version, taken_at, wanted = state.version, state.now, assignment.take(state)
            try:
                if wanted != applied:
                    await self._apply(wanted)
            except (ControlClosed, ControlFailure):
                applied = None
                assignment.give_back(state, wanted)
                await asyncio.sleep(RETRY_SECONDS)
                continue
            applied = wanted._replace(lost_slots=[], flush=False)
            self._applied_version, self.current_at = version, taken_at
            async with self._progress:
                self._progress.notify_all()

    async def settled(self, seconds: float) -> None:
        """Wait until the server has applied the current state, or the time is up."""
        version = self._state.version
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds), self._progress:
                await self._progress.wait_for(lambda: self._applied_version >= version)
