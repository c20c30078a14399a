"""Merges the commands of all processes into one chronological stream, for MONITOR.

While a MONITOR client is connected, each process buffers a timestamped line for each command that
it runs (sessions/stats/feed). The router collects those lines in rounds:

1. It notes the time, and asks every process for its lines.
2. It merges the lines from before that time. Newer lines wait for the next round, because a process
   that replied early may since have run a command that belongs before them.
3. It sends the merged lines to the processes that have MONITOR clients. Each replies with how many
   such clients it still has.

A round does not wait for a process that is stuck or running a busy script.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any, Final

from actors.ipc.control import split_chunks
from actors.ipc.memory_account import MemoryAccount
from actors.ipc.messages import ShowFeed
from actors.ipc.pressure import PRESSURE, Holder
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from sessions.net.holders import return_free_pages
from sessions.stats.feed import merge

ROUND_SECONDS: Final = 0.001
"""The pause between rounds, which lets lines be processed in batches."""
REST_BYTES_MAX: Final = 1 << 20
"""With more lines that await another process's older ones, only that process is asked."""
TRIMMED_BYTES_MIN: Final = 4 << 20
"""After so many bytes of lines, free pages are returned if MONITOR ends or memory is short."""


class MonitorFeed:
    """Merges the MONITOR lines of all processes, and sends them to the MONITOR clients.

    Set the event `due` when a process has new lines to collect.
    """

    def __init__(self, supervisor: Supervisor) -> None:
        self.supervisor = supervisor
        self.on = False  # whether MONITOR is active; new processes inherit this
        self.due = asyncio.Event()
        self.viewers: set[Child] = set()  # processes with MONITOR clients
        self.begun = 0  # the number of MONITOR commands so far
        self._rest = b""  # merged lines from after the start of the last round
        self._ahead: dict[Child, int] = {}  # their sources, and until when each has been fetched
        self._late: list[tuple[Child, Any]] = []  # replies that arrived after their round
        self._account = MemoryAccount(Holder.CLIENTS)
        self._untrimmed = 0
        self._changing = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    async def begin(self, process: Child) -> None:
        """Register a MONITOR client connected to `process`.

        The client sees every command that runs after this returns.
        """
        self.begun += 1
        self.viewers.add(process)
        async with self._changing:
            if not self.on:
                await self._switch(True)
                self._task = asyncio.create_task(self._run())

    async def _switch(self, on: bool) -> None:
        self.on = on
        await self.supervisor.ask(
            self.supervisor.everyone, {"op": "monitored", "on": on}, patient=False
        )

    async def _run(self) -> None:
        while True:
            await self.due.wait()
            self.due.clear()
            async with self._changing:
                await self._round()
                self._return_memory()
                if not self.on:
                    return
            await asyncio.sleep(ROUND_SECONDS)

    def _return_memory(self) -> None:
        self._account.report(len(self._rest), kept=len(self._rest))
        if self._untrimmed >= TRIMMED_BYTES_MIN and (PRESSURE.poll() or not self.on):
            self._untrimmed = 0
            return_free_pages()

    async def _round(self) -> None:
        started_ns = time.monotonic_ns()
        fetched = self._ahead if len(self._rest) > REST_BYTES_MAX else {}
        begun = self.begun
        sources = [self._rest]
        lost = False
        asked = (one for one in self.supervisor.everyone if one not in fetched)
        hearing = [one for one in asked if not self.supervisor.is_deaf(one)]
        if fetched:
            self.due.set()
        answers = await self.supervisor.ask(
            hearing, {"op": "feed-take"}, patient=False, late=self._take_late
        )
        late, self._late = self._late, []
        for process, answer in [*late, *zip(hearing, answers, strict=True)]:
            if answer is None:
                continue
            lines, complete_until_ns, overrun, left = answer
            rest = await self._rest_of(process, left) if left else b""
            if rest is not None:
                sources.append(lines + rest)
            lost |= overrun or rest is None
            fetched[process] = complete_until_ns or started_ns
            if complete_until_ns:  # the process has more lines
                self.due.set()
        until_ns = min([started_ns, *fetched.values()])
        self._ahead = {one: at for one, at in fetched.items() if at > until_ns}
        lines, self._rest = merge(sources, until_ns)
        self._untrimmed += len(lines)
        sources.clear()
        if self._rest:
            self.due.set()
        viewers = list(self.viewers)
        if lost:
            await self.supervisor.ask(viewers, {"op": "feed-lost"})
        parts = split_chunks(lines)
        while parts:
            part = ShowFeed(op="feed-show", lines=parts.popleft(), cut=bool(parts))
            counts = await self.supervisor.ask(viewers, part)
        if self.begun != begun:
            return  # the counts may predate a new MONITOR client
        self.viewers.difference_update(
            process for process, count in zip(viewers, counts, strict=True) if not count
        )
        if not self.viewers:
            self._rest = b""
            self._late.clear()
            await self._switch(False)

    def _take_late(self, process: Child, answer: Any) -> None:
        """Queue the MONITOR lines that `process` returned after `_round` had stopped waiting.

        The next `_round` sends them to the MONITOR clients.
        """
        if self.on:
            self._late.append((process, answer))
            self.due.set()

    async def _rest_of(self, process: Child, parts: int) -> bytes | None:
        """Fetch the remaining `parts` chunks of a process's MONITOR lines, and join them.

        Return None if a chunk is lost, for example because the process has died.
        """
        found = await self.supervisor.ask([process] * parts, {"op": "feed-rest"})
        return None if None in found else b"".join(found)
