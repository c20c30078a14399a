"""MONITOR: one feed of what all processes run, in the order of time.

Each process keeps its own lines (sessions/stats/feed). While somebody monitors, rounds go on as
long as there are lines:

    1. all processes hand over theirs. Whatever ran before the round began is there now
    2. these lines are merged by their time; later ones wait for the next round
    3. the processes whose clients monitor show them, and say how many such clients they have

So the order holds however late a process answers. One that is stuck, or runs a script for too long,
is not waited for.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.control import cut
from sessions.stats.feed import merge

if TYPE_CHECKING:
    from router.control.supervisor.child import Child
    from router.control.supervisor.supervisor import Supervisor

ROUND_SECONDS: Final = 0.001
"""Between two rounds: lines that come in numbers cost less together."""


class MonitorFeed:
    """The feed of the server; `due` is set when a process has lines."""

    def __init__(self, supervisor: Supervisor) -> None:
        self.supervisor = supervisor
        self.on = False  # so processes that start now begin with it
        self.due = asyncio.Event()
        self.viewers: set[Child] = set()  # processes whose clients monitor
        self.begun = 0  # so often somebody has
        self._rest = b""  # merged lines that are later than the last round's beginning
        self._late: list[tuple[Child, Any]] = []  # answers to earlier rounds
        self._changing = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    async def begin(self, process: Child) -> None:
        """A client of this process monitors: what runs after this has returned is shown to it."""
        self.begun += 1
        self.viewers.add(process)
        async with self._changing:
            if not self.on:
                await self._switch(True)
                self._task = asyncio.create_task(self._run())

    async def _switch(self, on: bool) -> None:
        self.on = on
        message = {"op": "monitored", "on": on}
        await self.supervisor.ask(self._everyone(), message, patient=False)

    def _everyone(self) -> list[Child]:
        return self.supervisor.everyone

    async def _run(self) -> None:
        while True:
            await self.due.wait()
            self.due.clear()
            async with self._changing:
                await self._round()
                if not self.on:
                    return
            await asyncio.sleep(ROUND_SECONDS)

    async def _round(self) -> None:
        until_ns = time.monotonic_ns()
        begun = self.begun
        sources = [self._rest]
        lost = False
        hearing = [one for one in self._everyone() if not self.supervisor.is_deaf(one)]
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
            if complete_until_ns:  # it has more
                until_ns = min(until_ns, complete_until_ns)
                self.due.set()
        lines, self._rest = merge(sources, until_ns)
        if self._rest:
            self.due.set()
        viewers = list(self.viewers)
        if lost:
            await self.supervisor.ask(viewers, {"op": "feed-lost"})
        parts = cut(lines)
        while parts:
            part = {"lines": parts.popleft(), "cut": bool(parts)}
            counts = await self.supervisor.ask(viewers, {"op": "feed-show", **part})
        if self.begun != begun:
            return  # the counts may be older than that
        self.viewers.difference_update(
            process for process, count in zip(viewers, counts, strict=True) if not count
        )
        if not self.viewers:
            self._rest = b""
            self._late.clear()
            await self._switch(False)

    def _take_late(self, process: Child, answer: Any) -> None:
        """A shard answers whose script ran for too long: the next round has its lines."""
        if self.on:
            self._late.append((process, answer))
            self.due.set()

    async def _rest_of(self, process: Child, parts: int) -> bytes | None:
        """What is left of long lines; None: it is lost with the process."""
        found = await self.supervisor.ask([process] * parts, {"op": "feed-rest"})
        return None if None in found else b"".join(found)
