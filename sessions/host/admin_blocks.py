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
SHARED_CHANGES: Final = frozenset(
    {"ACL|SETUSER", "ACL|DELUSER", "ACL|LOAD", "CONFIG|SET", "FT.CONFIG"}
    | {"SCRIPT|LOAD", "SCRIPT|FLUSH"}
)
"""The commands that may change what the servers of a sentinel group share."""
SHARED_CHANGES_MAX: Final = 100
"""The limit for one EXEC. It pauses even the sentinels, so a long one would cause a failover."""
TOO_MANY_CHANGES: Final = (
    b"In a group, a transaction may have at most %d commands that change users, settings or "
    b"scripts. Split it, or send them without MULTI" % SHARED_CHANGES_MAX
)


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
    In a sentinel group, also raises CommandError if too few members store the EXEC's changes.
    """
    names = _admin_commands(session) - ABOUT_THE_CALLER
    if not names or router is None:
        yield
        return
    if (changes := _count_shared_changes(session)) > SHARED_CHANGES_MAX:
        session.discard()
        raise CommandError(ABORTED + TOO_MANY_CHANGES)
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
        # Even a failed EXEC may have made changes.
        error = changes and await router.request({"op": "confirm-block", "client": session.id})
    if error:
        raise CommandError(error)


def _count_shared_changes(session: Session) -> int:
    if not session.settings.get("sentinel-group"):
        return 0
    queue, by_id = session.waiting, session.table.by_id
    return queue.count_of({id for id in queue.ids() if by_id[id].name in SHARED_CHANGES})


def _admin_commands(session: Session) -> set[str]:
    commands = (session.table.by_id[id] for id in session.waiting.ids())
    return {command.name for command in commands if command.place is Place.ADMIN}
