"""Finds the process that serves a CLIENT TRACKING REDIRECT target (sessions/push/redirects)."""

from __future__ import annotations

from actors.ipc.messages import RedirectTo
from router.control.supervisor.supervisor import Supervisor


async def find_client(supervisor: Supervisor, client: int) -> str | None:
    """Return the socket path for sending CLIENT TRACKING invalidations to the client with this ID.

    The socket belongs to the process that serves the client. Return None if there is no such
    client, or if the directory for sockets is unusable.
    """
    if not supervisor.relinker.repair_directory():
        return None
    processes = [one for one in supervisor.client_holders if one is not supervisor.replicator]
    request = RedirectTo(op="redirect-to", id=client, directory=supervisor.plan.directory.path)
    paths: list[str | None] = await supervisor.ask(processes, request)
    return next(filter(None, paths), None)
