"""Keeps the server in step with the bus, with one assignment in flight at a time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

from actors.ipc.control import ControlClosed, ControlFailure
from cluster.bus.core import assignment, bitmap
from cluster.bus.core.assignment import Assignment
from cluster.bus.core.state import State

RETRY_SECONDS: Final = 0.5


class Assigner:
    def __init__(self, state: State, apply: Callable[[Assignment], Awaitable[None]]) -> None:
        self.current_at = 0  # the server serves no slot that the bus knew to be lost by then
        self._state = state
        self._apply = apply
        self._applied_version = 0
        self._writable = self._readable = bitmap.ALL  # the slots that the server may be serving
        self._due = asyncio.Event()
        self._progress = asyncio.Condition()

    def committed(self) -> None:
        if self._applied_version != self._state.version:
            self._due.set()
            myself = self._state.myself
            if self._writable & ~myself.slots or self._readable & ~myself.leader.slots:
                return
        self.current_at = self._state.now

    async def run(self) -> None:
        state, applied = self._state, None
        while await self._due.wait():
            self._due.clear()
            if state.dirty:  # the server acts only on what a restart would find in the file
                continue
            version, taken_at, wanted = state.version, state.now, assignment.take(state)
            writable, readable = state.myself.slots, state.myself.leader.slots
            self._writable |= writable
            self._readable |= readable
            try:
                if wanted != applied:
                    await self._apply(wanted)
            except (ControlClosed, ControlFailure):
                applied = None
                assignment.give_back(state, wanted)
                await asyncio.sleep(RETRY_SECONDS)
                continue
            applied = wanted._replace(lost_slots=[], flush=False)
            self._applied_version, self.current_at = version, max(self.current_at, taken_at)
            self._writable, self._readable = writable, readable
            async with self._progress:
                self._progress.notify_all()

    async def settled(self, seconds: float) -> None:
        """Wait until the server has applied the current state, or the time is up."""
        version = self._state.version
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds), self._progress:
                await self._progress.wait_for(lambda: self._applied_version >= version)
