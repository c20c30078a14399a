"""Passes changes in the cluster state from the cluster bus process to the local server.

Normally a change goes to the router, the process that controls the server. The message is an
`Assignment`, with this node's role, its slots and the keys to delete. Only one is in flight at a
time.

A change that only affects where future commands are routed takes a shortcut: the bus process writes
the routing table in shared memory itself. It does so only while no assignment is in flight, so the
table never has two writers.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

from actors.ipc.control import ControlClosed, ControlFailure
from cluster.bus.core import assignment, bitmap
from cluster.bus.core.assignment import Assignment
from cluster.bus.core.state import State
from sessions.cluster.shared_view import SharedView

RETRY_SECONDS: Final = 0.5


class Assigner:
    def __init__(
        self, state: State, apply: Callable[[Assignment], Awaitable[None]], view: SharedView
    ) -> None:
        # The latest time for which the server has applied every slot loss that the bus knew of.
        self.current_at = 0
        self._state = state
        self._apply = apply
        self._view = view
        self._applied: Assignment | None = None  # None unless the server's state is known
        self._applied_version = 0
        self._writable = self._readable = bitmap.ALL  # the slots that the server may be serving
        self._due = asyncio.Event()
        self._progress = asyncio.Event()

    @property
    def is_settled(self) -> bool:
        return self._applied_version == self._state.version

    def committed(self) -> None:
        if not self.is_settled:
            myself = self._state.myself
            if self._writable & ~myself.slots or self._readable & ~myself.leader.slots:
                self._due.set()
                return
            if not self._publish_directly():
                self._due.set()
        self.current_at = self._state.now

    def _publish_directly(self) -> bool:
        state = self._state
        if self._applied is None or state.dirty or state.lost_slots or state.must_flush:
            return False
        if self._view.deletions[0]:
            return False
        wanted, asked = assignment.take(state), bool(self._view.asked_for_channel[0])
        if assignment.needs_router(self._applied, wanted, asked_for_channel=asked):
            return False
        if wanted != self._applied:
            self._view.publish(wanted.view)
        self._record_applied(wanted, state.version, state.myself.slots, state.myself.leader.slots)
        return True

    async def run(self) -> None:
        state = self._state
        while await self._due.wait():
            self._due.clear()
            if state.dirty:  # the server must not act on state that is not in the nodes file yet
                continue
            version, taken_at, wanted = state.version, state.now, assignment.take(state)
            writable, readable = state.myself.slots, state.myself.leader.slots
            self._writable |= writable
            self._readable |= readable
            applied, self._applied = self._applied, None
            try:
                if wanted != applied:
                    await self._apply(wanted)
            except ControlClosed, ControlFailure:
                assignment.give_back(state, wanted)
                await asyncio.sleep(RETRY_SECONDS)
                continue
            self.current_at = max(self.current_at, taken_at)
            self._record_applied(wanted, version, writable, readable)

    def _record_applied(self, done: Assignment, version: int, writable: int, readable: int) -> None:
        self._applied = done._replace(lost_slots=[], flush=False)
        self._applied_version, self._writable, self._readable = version, writable, readable
        self._progress.set()

    async def settled(self, seconds: float) -> None:
        """Wait up to `seconds` for the server to apply the current cluster state."""
        version = self._state.version
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self._applied_version < version:
                    self._progress.clear()
                    await self._progress.wait()
