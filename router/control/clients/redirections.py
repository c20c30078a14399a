"""Finds the process that serves a CLIENT TRACKING REDIRECT target (sessions/push/redirects)."""

from __future__ import annotations

from actors.ipc.messages import RedirectTo
from router.control.supervisor.supervisor import Supervisor


async def find_client(supervisor: Supervisor, client: int) -> str | None:
    """Find the process that serves the client with ID `client`, for CLIENT TRACKING REDIRECT.

    Return the path of the socket on which that process receives invalidations. Return None if there
    is no such client, or if the socket directory is unusable.
    """
    if not supervisor.relinker.repair_directory():
        return None
    processes = [one for one in supervisor.client_holders if one is not supervisor.replicator]
    request = RedirectTo(op="redirect-to", id=client, directory=supervisor.plan.directory.path)
    paths: list[str | None] = await supervisor.ask(processes, request)
    return next(filter(None, paths), None)
