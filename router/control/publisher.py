"""Publishes the router's state to shared memory (actors/ipc/status_board).

Workers answer INFO, ROLE and CONFIG GET from that state.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.messages import ToRouter
from router.control.components import Components
from router.control.program import Program
from router.control.supervisor.child import Child

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

STATS_ONLY: Final = frozenset({"feed-due", "cluster-relay", "slot-samples"})
"""Frequent requests that change nothing but statistics."""


class Publisher:
    """Publishes the router's state to the status board, which workers read from shared memory.

    `refresh` runs before each control message is sent, so a change is on the board before any
    process can act on it.
    """

    def __init__(
        self, parts: Components, program: Program, answer: Callable[[Child, ToRouter], Any]
    ) -> None:
        self._answer = answer
        self._sections = None if program.info_sections is None else program.info_sections(parts)
        self._parts = parts
        self._board = parts.supervisor.plan.status_board
        self._values: ConfigValues = {}
        self._role: object = None
        self._state: object = None

    def answer(self, child: Child, message: ToRouter) -> Any:
        """Return the reply to a child process's request, or an awaitable of the reply.

        If the request may change what INFO shows, also invalidate the INFO text that workers cache.
        """
        op = message["op"]
        if message["op"] == "info" and self._sections is not None:
            return self._sections(child, message)
        if op in STATS_ONLY:
            return self._answer(child, message)
        self.invalidate()
        answer = self._answer(child, message)
        if op != "admin":  # an admin command runs in a task, which has not started yet
            self.refresh()
        if isinstance(answer, asyncio.Future):
            answer.add_done_callback(lambda _: self.invalidate())
            return answer
        return self._invalidate_after(answer) if inspect.isawaitable(answer) else answer

    async def _invalidate_after(self, answer: Awaitable[Any]) -> Any:
        try:
            return await answer
        finally:
            self.invalidate()

    def refresh(self) -> None:
        """Update the configuration and role that workers read from shared memory, if they changed.

        Also invalidate the workers' cached INFO if it is outdated. O(directives + shards) if
        nothing has changed.
        """
        parts = self._parts
        config = parts.config
        if config.values != self._values:
            self._values = config.snapshot()
            self._board.config.publish({name: config.show(name) for name in self._values})
            self.invalidate()
        described = parts.replication.describe(parts.failover.state)
        if (role := (described[:-1], described.status.snapshot())) != self._role:
            self._role = role
            self._board.role.publish(described.encode())
            self._board.replica_count[0] = len(described.status.replicas)
        if (state := self._info_state()) != self._state:
            self._state = state
            self.invalidate()

    def invalidate(self) -> None:
        """Mark the INFO text that workers have cached as outdated."""
        self._board.changed_at[0] = time.monotonic_ns()

    def _info_state(self) -> object:
        """Return the current values behind INFO's status fields, such as whether a save is running.

        When the result changes, the workers' cached INFO text is outdated. Statistics are not
        included, nor is state that only an admin command can change.
        """
        parts = self._parts
        saver, rewriter, resync, bus = parts.saver, parts.rewriter, parts.resync, parts.bus
        return (
            (saver.in_background, saver.started, saver.last_save, saver.failed, saver.saves),
            (rewriter.is_on, rewriter.in_background, rewriter.scheduled, rewriter.started),
            (rewriter.failed, rewriter.rewrites, rewriter.place.unloaded),
            (resync.is_active, parts.replication.damaged, parts.shutdown.continuity.deadline),
            bus is not None and bus.data.is_up,
            (parts.reshaper.phase, parts.moves.problem, saver.is_promised),
            [(shard.epoch, shard.state) for shard in parts.supervisor.joined_shards],
        )
