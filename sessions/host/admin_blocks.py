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
    """The router's reply to an EXEC that asks for exclusive use of the server.

    If `granted` is True, the EXEC runs. If `error` is set, it fails with that message. Otherwise it
    is retried from the start, including the checks that it passed on arrival. That matters because,
    for example, a client pause may have begun since then.
    """

    granted: bool
    error: bytes


@asynccontextmanager
async def isolated(
    router: ControlLink[ToRouter] | None, clients: ClientControl, session: Session
) -> AsyncIterator[None]:
    """Pause other clients while an EXEC runs, if its transaction contains admin commands.

    Run the EXEC inside the `with` block. Raises CommandError if the router rejects the EXEC, and
    Readmit if the EXEC must be retried. A retry repeats the checks that precede every command, such
    as the one for CLIENT PAUSE.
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
        raise Readmit
    try:
        yield
    finally:
        router.notify({"op": "end-admin-block"})


def _admin_commands(session: Session) -> set[str]:
    commands = (session.table.by_id[id] for id in session.waiting.ids())
    return {command.name for command in commands if command.place is Place.ADMIN}
