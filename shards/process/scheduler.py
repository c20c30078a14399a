"""Runs the executor from the event loop: on input, for leftover work, and on timeouts."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from shards.execution.batch.executor import Executor
from shards.port.hearing import Hearing


class Scheduler:
    """Whoever may have unblocked commands outside a batch calls `serve_more` afterwards."""

    def __init__(self, loop: asyncio.AbstractEventLoop, executor: Executor) -> None:
        self.loop = loop
        self.executor = executor
        self.runner = executor.runner
        self.hearing: Hearing | None = None  # of the shard's own port, if it has one
        self.commands_at_once = 0  # the most that one wake-up has brought
        self.serve_due = False  # a call of _serve is scheduled
        self.deadline_timer: asyncio.TimerHandle | None = None  # of commands that wait
        self.executor.serving.on_deadline = self._await_deadline

    def serve(self, serve: Callable[[int], object], link: int) -> None:
        before = self.runner.commands_processed
        serve(link)
        self.commands_at_once = max(self.commands_at_once, self.runner.commands_processed - before)
        self.serve_more()

    def serve_all(self) -> None:
        self.executor.serve_all()
        self.serve_more()

    def serve_more(self) -> None:
        if self.executor.has_more and not self.serve_due:
            self.serve_due = True
            self.loop.call_soon(self.serve_rest)

    def serve_rest(self) -> None:
        self.serve_due = False
        self.serve(lambda _: self.executor.service(), 0)
        if self.hearing is not None:
            self.hearing.look()

    def _await_deadline(self) -> None:
        """Wake up when the first of those that wait has waited long enough."""
        if self.deadline_timer is not None:
            self.deadline_timer.cancel()
        # Its time is up once the clock is beyond it.
        until_ms = self.executor.serving.blocking.deadline_ms + 1 - time.monotonic() * 1000
        self.deadline_timer = self.loop.call_later(max(until_ms, 0.0) / 1000, self._expire_waiters)

    def _expire_waiters(self) -> None:
        self.deadline_timer = None
        if self.executor.expire_waiters():
            self._await_deadline()
        self.serve_more()
