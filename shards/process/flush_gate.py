"""Delays replies after FLUSHALL until the empty snapshot is on disk."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from typing import TYPE_CHECKING

from actors.ipc.boot import Boot
from actors.ipc.control import ControlClosed, ControlFailure
from persistence.aof.logged_link import LoggedLink
from shards.durability.appendonly import AppendOnly
from shards.execution.batch.executor import Executor
from shards.process.router_client import RouterClient
from shards.process.scheduler import Scheduler

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

FLUSHED_SECONDS_MAX = 1.0
"""The longest that replies wait for a slow disk after FLUSHALL."""


class FlushGate:
    """Delays replies after FLUSHALL until the empty dataset is saved as a snapshot.

    Otherwise, a crash could bring back the keys after the client was told that they are gone.
    """

    def __init__(
        self,
        boot: Boot,
        loop: asyncio.AbstractEventLoop,
        executor: Executor,
        values: ConfigValues,
        appendonly: AppendOnly,
        scheduler: Scheduler,
        router: RouterClient,
    ) -> None:
        self.boot = boot
        self.loop = loop
        self.executor = executor
        self.values = values
        self.appendonly = appendonly
        self.scheduler = scheduler
        self.router = router
        self.runner = executor.runner
        self.keyspace = self.runner.keyspace
        # One task per FLUSHALL that is waiting for its snapshot.
        self.flushes: set[asyncio.Task[None]] = set()

    def flushed(self) -> None:
        self.router.notify({"op": "flushed", "changes": self.keyspace.changes})
        # With several shards, the worker delays the reply instead. It also does so in a
        # transaction, because nothing can be saved until that ends.
        is_alone = len(self.boot.topology.shards) == 1 and self.runner.context.transaction is None
        if is_alone and self.values["save"] and not self.values["appendonly"]:
            held = list(self.appendonly.links.items())
            for _, link in held:
                link.hold()
            task = self.loop.create_task(self._await_save())
            self.flushes.add(task)
            task.add_done_callback(partial(self._let_go, held))

    async def _await_save(self) -> None:
        """Ask the router to save a snapshot after FLUSHALL, and wait up to FLUSHED_SECONDS_MAX.

        Without that snapshot, a restart could undo an acknowledged FLUSHALL.
        """
        with contextlib.suppress(ControlClosed, ControlFailure, TimeoutError):
            async with asyncio.timeout(FLUSHED_SECONDS_MAX):
                await self.router.ask({"op": "save-flushed"})

    def _let_go(self, held: list[tuple[int, LoggedLink]], flush: asyncio.Task[None]) -> None:
        self.flushes.discard(flush)
        for number, link in held:
            if link.let_go() and self.appendonly.links.get(number) is link:
                self.scheduler.wake(number)

    def release(self) -> None:
        """Send the replies that were delayed after a FLUSHALL, without waiting for its snapshot.

        This avoids a deadlock: a transaction that blocks the save may itself be waiting for one of
        those replies.
        """
        for flush in self.flushes:
            flush.cancel()
