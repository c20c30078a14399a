"""Sends a shard's own requests and notifications to the router (the control process)."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from actors.ipc.aof_records import LOG_LOST
from actors.ipc.boot import Boot
from actors.ipc.control import ControlClosed, ControlFailure, ControlLink
from actors.ipc.messages import Caller, RunAdmin, ToChild, ToRouter
from actors.ipc.page import ROOM_FOR_WORKERS
from protocol.errors import INTERNAL_ERROR

SCRIPT_SECONDS_MAX = 10.0
"""How long a script waits for the router."""

logger = logging.getLogger("shardis")


class RouterClient:
    """Sends requests and notifications to the router. Usable once `control` is set."""

    def __init__(self, boot: Boot) -> None:
        self.boot = boot
        self.control: ControlLink[ToRouter] | None = None

    def notify(self, message: ToRouter) -> None:
        assert self.control is not None
        self.control.notify(message)

    async def ask(self, message: ToRouter) -> Any:
        assert self.control is not None
        return await self.control.request(message)

    def report_disk_error(self, reason: str) -> None:
        self.notify({"op": "log-problem", "error": reason})

    def report_aof_gap(self) -> None:
        """Tell the router that writes are missing from the AOF, so that it starts a rewrite.

        A flag in shared memory makes the restarted shard repeat the report if this process dies
        before the router replies.
        """
        assert self.control is not None
        note = partial(self.boot.notes.write, ROOM_FOR_WORKERS + self.boot.index)
        note(LOG_LOST)
        told = self.control.start_request({"op": "log-lost"})
        told.add_done_callback(lambda _: note(None))

    def resend_aof_gap(self) -> None:
        """Repeat a `report_aof_gap` that was interrupted by a crash of this shard, if any.

        That report tells the router that writes are missing from the AOF.
        """
        if self.boot.notes.read(ROOM_FOR_WORKERS + self.boot.index) == LOG_LOST:
            self.report_aof_gap()

    def ask_for_script(
        self,
        on_request: Callable[[ToChild], Any],
        args: list[bytes],
        database: int,
        resp: int,
        client: int,
    ) -> bytes:
        """Run an admin command in the router for a script, and block until its raw reply arrives.

        `on_request` handles the router's own requests meanwhile. `client` is the ID of the client
        that runs the script.
        """
        assert self.control is not None
        caller = Caller(id=client, name=b"", address="", database=database, resp=resp)
        caller |= {"user": b"default", "monitors": False, "exec": True, "script": True}
        if self.boot.topology.nodes:
            caller["node"] = self.boot.index
        request: RunAdmin = {"op": "admin", "caller": caller, "args": args}
        try:
            answer = self.control.request_now(request, on_request, SCRIPT_SECONDS_MAX)
        except (ControlClosed, ControlFailure) as error:
            logger.warning(
                "The router did not reply to %s called from a script: %s",
                args[0].decode("latin-1"),
                error,
            )
            return b"-" + INTERNAL_ERROR + b"\r\n"
        return bytes(answer["reply"])
