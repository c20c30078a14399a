"""Sends a request to many processes on behalf of an admin command."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final

from actors.ipc.messages import ToChild
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor

ASK_SECONDS_MAX: Final = 5.0
"""How long an admin command, such as INFO, waits for a busy process before replying without it."""


class Waits:
    """Measures how long an admin command waits for other processes.

    Wrap each wait in this reentrant context manager. The total, `ns`, is excluded from the
    command's reported duration.
    """

    def __init__(self) -> None:
        self.ns = 0
        self._depth = 0
        self._since = 0

    def __enter__(self) -> None:
        if not self._depth:
            self._since = time.perf_counter_ns()
        self._depth += 1

    def __exit__(self, *_: object) -> None:
        self._depth -= 1
        if not self._depth:
            self.ns += time.perf_counter_ns() - self._since


_waits: ContextVar[Waits] = ContextVar("waits")
"""The wait timer of the current command."""


def begin_waits() -> Waits:
    _waits.set(waits := Waits())
    return waits


def command_waits() -> Waits:
    return _waits.get(Waits())


@dataclass(frozen=True, slots=True)
class Fanout:
    supervisor: Supervisor

    async def ask_shards(self, request: ToChild) -> list[Any]:
        """Send a request to every shard, and return the replies in shard order.

        The reply is None for a shard that is down or does not answer in time.
        """
        return await self.ask(self.supervisor.shards, request)

    async def ask_workers(self, request: ToChild) -> list[Any]:
        """Send a request to every worker, and return the replies in order (None if missing)."""
        return await self.ask(self.supervisor.workers, request)

    async def ask_both(self, request: ToChild) -> tuple[list[Any], list[Any]]:
        """Send a request to all workers and shards, and return (worker replies, shard replies)."""
        return await asyncio.gather(self.ask_workers(request), self.ask_shards(request))

    async def ask_client_holders(self, request: ToChild, node: int | None = None) -> list[Any]:
        """Send a request to every process that may have clients, and return the replies received.

        If `node` is given, ask only the shard with that index. This is for cluster mode, where each
        shard has its own port and clients.
        """
        supervisor = self.supervisor
        holders = supervisor.client_holders if node is None else [supervisor.shards[node]]
        answers = await self.ask(holders, request)
        return [answer for answer in answers if answer is not None]

    async def ask(self, processes: Sequence[Child], request: ToChild) -> list[Any]:
        with command_waits():
            return await self.supervisor.ask(processes, request, ASK_SECONDS_MAX, patient=False)

    async def broadcast(self, request: ToChild) -> None:
        """Send a request to every child process, and wait for the replies.

        Do not wait for a stuck process, or for a shard that is running a slow script. It handles
        the request later.
        """
        await self.supervisor.ask(self.supervisor.everyone, request, patient=False)
