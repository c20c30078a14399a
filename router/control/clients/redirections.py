"""Invalidation messages for a client of another process: CLIENT TRACKING REDIRECT.

A process asks where a client is ("find-client"), and then sends what is for that client by the
router ("redirect"), in order. When it is there no more, the process is told so.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from actors.ipc.control import Message
    from router.control.supervisor.child import Child
    from router.control.supervisor.supervisor import Supervisor


class Redirections:
    def __init__(self, supervisor: Supervisor) -> None:
        self.supervisor = supervisor

    async def find(self, client: int) -> list[str | int] | None:
        """The role and index of the process that has a client; None: nobody has it."""
        processes = self.supervisor.client_holders
        answers = await self.supervisor.ask(processes, {"op": "has-client", "id": client})
        for process, has in zip(processes, answers, strict=True):
            if has and process is not self.supervisor.replicator:
                return [process.role.value, process.index]
        return None

    def send(self, origin: Child, message: Message) -> asyncio.Future[None]:
        """Forward (target, origin, payload) entries. The result follows any report of a loss."""
        role, index = message["process"]
        group = self.supervisor.workers if role == "worker" else self.supervisor.shards
        link = group[index].link if index < len(group) else None
        entries = message["entries"]
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def report(broken: list[int] | None) -> None:
            """Tell the origin which clients have lost their target; None: all of them."""
            ids = [client for _, client, _ in entries] if broken is None else broken
            if ids and origin.link is not None:
                origin.link.notify({"op": "redirection-broken", "ids": ids})
            if not done.done():
                done.set_result(None)

        def answered(answer: asyncio.Future[list[int]]) -> None:
            failed = answer.cancelled() or answer.exception() is not None
            report(None if failed else answer.result())

        if link is None:
            report(None)
        else:
            link.start_request({"op": "redirected", "entries": entries}).add_done_callback(answered)
        return done
