"""Asks the router to pause other clients while an EXEC that contains admin commands runs.

The router's side is router/control/clients/admin_blocks.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, TypedDict

from actors.ipc.control import ControlLink
from actors.ipc.messages import ToRouter
from protocol.commands import Place
from protocol.errors import CommandError
from sessions.core.session import Session
from sessions.host.clients import ClientControl, Readmit

ABORTED: Final = b"EXECABORT Transaction discarded because of: "
ABOUT_THE_CALLER: Final = frozenset({"WAIT", "WAITAOF"})
"""Admin commands that need no isolation, since they only report on the client's earlier writes.

Some clients add such a command to every MULTI block.
"""


class Grant(TypedDict):
    """The router's reply to a request to pause all other clients during an EXEC."""

    granted: bool  # whether the EXEC may run now
    error: bytes  # if not empty, the EXEC fails with this message


@asynccontextmanager
async def isolated(
    router: ControlLink[ToRouter] | None, clients: ClientControl, session: Session
) -> AsyncIterator[None]:
    """Wrap an EXEC, and pause all other clients during it if it contains admin commands.

    Raises CommandError if the router rejects the EXEC, and Readmit if the EXEC must be retried.
    """
    names = _admin_commands(session) - ABOUT_THE_CALLER
    if not names or router is None:
        yield
        return
    task = asyncio.current_task()
    clients.admin_blocks.add(task)
    try:
        grant: Grant = await router.request({"op": "begin-admin-block", "names": sorted(names)})
    finally:
        clients.admin_blocks.discard(task)
    if grant["error"]:
        session.discard()
        raise CommandError(ABORTED + grant["error"])
    if not grant["granted"]:
        raise Readmit  # check the EXEC again from the start: a CLIENT PAUSE may have begun
    try:
        yield
    finally:
        router.notify({"op": "end-admin-block"})


def _admin_commands(session: Session) -> set[str]:
    commands = (session.table.by_id[id] for id in session.waiting.ids())
    return {command.name for command in commands if command.place is Place.ADMIN}
