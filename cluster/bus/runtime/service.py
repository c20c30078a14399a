"""Runs the main loop of the cluster bus process."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import inspect
import logging
import os
import socket
import sys
import time
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final

import uvloop

from actors.ipc.control import ControlLink
from actors.ipc.health import Health
from actors.ipc.messages import Deliver, Published
from actors.ipc.page import SharedPage
from actors.system.diagnosis import apply_diagnosis
from actors.system.disk_queue import CONFIG_DISK
from cluster.bus import commands
from cluster.bus.commands import queries, replicated
from cluster.bus.commands.call import Call
from cluster.bus.commands.nodes import require_saved
from cluster.bus.core import machine, node_lines, ownership
from cluster.bus.core.assignment import Assignment
from cluster.bus.core.model import NEVER, Connection, Link
from cluster.bus.core.settings import Settings
from cluster.bus.core.state import ServerStatus, State
from cluster.bus.runtime.assigner import Assigner
from cluster.bus.runtime.messages import Assign, BusStatus, ToBus, ToRouter, now_ms
from cluster.bus.runtime.network import Network, TlsContexts
from cluster.bus.runtime.relay import Relay
from cluster.locked_file import LockedFile, NodesFileError
from protocol.errors import CommandError
from sessions.cluster.shared_view import SharedView
from sessions.net.tls_context import TlsError

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

CLOCK_STEP_MS_MIN: Final = 100
"""Smaller changes of the wall clock are ignored, so that displayed times do not jitter."""

Answer = tuple[bytes, bytes]
"""The response to an Execute message: the encoded reply, and an error message or b""."""

logger = logging.getLogger("shardis")


@dataclass(frozen=True, slots=True)
class BusBoot:
    control: socket.socket
    listeners: Sequence[socket.socket]
    page: SharedPage
    health: Health
    view: SharedView
    values: ConfigValues
    tls: TlsContexts
    node_id: str  # empty for the server's first bus process
    served_at: int  # the last BusStatus.served_at of the previous process


def bus_main(boot: BusBoot) -> None:
    async def serve() -> None:
        try:
            service = Service(boot)
        except (OSError, NodesFileError) as error:
            path = boot.values["cluster-config-file"]
            logger.warning("Can't use the cluster config file %s: %s", path, error)
            return
        await service.run()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(serve())
    sys.exit(1)


class Service:
    """Runs the bus process, and does the I/O for the cluster state machine.

    The process can be killed safely at any time.
    """

    _router: ControlLink[ToRouter]

    def __init__(self, boot: BusBoot) -> None:
        """Lock and load the nodes file. Raises OSError, NodesFileError."""
        self._boot = boot
        self._loop = asyncio.get_running_loop()
        self._file = LockedFile(Path(boot.values["cluster-config-file"]))
        self._network = Network(self._enter, boot.tls)
        self._inbox = Relay("local subscribers", self._send_publications)
        self._events = self._network.events
        self._saving: asyncio.Future[None] | None = None
        self._commit_due = False
        self._reported = ServerStatus()
        self._served_at = boot.served_at
        self._state = state = self._load()
        self._initial_slots = state.myself.slots
        self._assigner = Assigner(state, self._assign, boot.view)
        self._assigner.current_at = boot.served_at
        self._configure(state, boot.values)
        self.save()
        state.dirty = False

    def _load(self) -> State:
        boot, rng, text = self._boot, Random(), self._file.open()
        settings = Settings.from_directives(boot.values)
        table = node_lines.parse(text, rng, now_ms(), tls=settings.tls)
        if boot.node_id and not text:
            raise NodesFileError(f"it is missing or empty, but this server is node {boot.node_id}")
        found = "Node configuration loaded" if text else "No cluster configuration found"
        logger.info("%s, I'm %s", found, table.myself.id)
        state = State(table, settings, self, rng)
        state.active_at = boot.served_at or NEVER
        return state

    async def run(self) -> None:
        self._router = await ControlLink.connect(
            self._boot.control, self._requested, lambda: os._exit(0)
        )
        for listener in self._boot.listeners:
            self._network.listen(listener)
        await asyncio.gather(self._keep_ticking(), self._assigner.run())

    async def _keep_ticking(self) -> None:
        while True:
            await self._events.submit(self._tick)
            await asyncio.sleep(machine.TICK_MS / 1000)

    def _tick(self) -> None:
        state = self._enter()
        offset_ms = (time.time_ns() - time.monotonic_ns()) // 1_000_000
        if abs(offset_ms - state.unix_offset_ms) > CLOCK_STEP_MS_MIN:
            state.unix_offset_ms = offset_ms
        self._boot.health.look()
        if self._server_status() != state.server:
            machine.report(state, self._server_status())
        self._network.limit_strangers(state)
        machine.tick(state)

    def _enter(self) -> State:
        """Return the cluster state, and schedule a commit that saves and applies any changes.

        Call this before handling each event. It also updates the state's clock.
        """
        self._state.now = now_ms()
        if not self._commit_due:  # all events of one loop iteration share one commit, and one save
            self._commit_due = True
            self._loop.call_soon(self._commit)
        return self._state

    def _commit(self) -> None:
        if not self._commit_due:  # a command has already run this commit
            return
        state, self._commit_due = self._state, False
        if machine.prepare_commit(state):
            self._events.pause()
            self._saving = CONFIG_DISK.run(self._file.replace, node_lines.render(state))
            self._saving.add_done_callback(self._saved)
        else:
            self._finish_commit()

    def _saved(self, saving: asyncio.Future[None]) -> None:
        self._saving = None
        machine.record_save(self._state, saving.exception())
        self._finish_commit()
        self._loop.call_soon(self._resume)  # after the assigner has seen the saved state

    def _resume(self) -> None:
        machine.report(self._enter(), self._server_status())
        self._events.resume()

    def _finish_commit(self) -> None:
        state = self._state
        machine.finish_commit(state)
        self._assigner.committed()
        # Renew the lease (the server's time limit for serving keys) only as far as the server has
        # applied our changes. A server that lags behind might be serving slots that it has lost.
        self._served_at = min(state.active_at, self._assigner.current_at) if state.ok else 0
        self._boot.page.set_cluster_lease(
            self._served_at and self._served_at + state.settings.lease_ms
        )

    def _requested(self, request: ToBus) -> object:
        if request["op"] == "report":
            self._report(request["status"])
            wires = self._network.wires
            return BusStatus(self._served_at, len(wires), sum(wire.memory_bytes for wire in wires))
        if request["op"] == "execute":
            self._report(request["status"])
        if self._events.is_paused:
            return self._await_deferred(request, self._events.submit(lambda: self._handle(request)))
        return self._handle(request)

    async def _await_deferred(self, request: ToBus, handled: asyncio.Future[object]) -> object:
        if request["op"] == "execute" and (call := Call(*request["call"])).name in queries.HANDLERS:
            await asyncio.wait([handled], timeout=request["wait_seconds"])
            if handled.cancel():
                return self._query_unsaved(call)
        result = await handled
        return await result if inspect.isawaitable(result) else result

    def _query_unsaved(self, call: Call) -> Answer:
        """Answer a read-only command without waiting for a slow save of the nodes file.

        Return (reply, b"") or (b"", error message).
        """
        state = copy.copy(self._state)
        # The server stops serving keys when its lease expires, and the lease is renewed only after
        # the save. Report the cluster as down if it has expired meanwhile.
        state.ok = state.ok and now_ms() < self._served_at + state.settings.lease_ms
        try:
            return commands.execute(state, call), b""
        except CommandError as error:
            return b"", error.message

    def _handle(self, request: ToBus) -> object:
        state = self._enter()
        if request["op"] == "execute":
            return self._execute(Call(*request["call"]), request["wait_seconds"])
        if request["op"] == "publish":
            for published in request["messages"]:
                machine.publish(state, *published)
        elif request["op"] == "configure":
            self._configure(state, request["values"])
            if request["reload_tls"]:
                # `load` logs any error. One is unlikely, as the router has just loaded these files.
                with contextlib.suppress(TlsError):
                    self._network.tls = TlsContexts.load(request["values"])
        elif request["op"] == "follow":
            for notice in request["notices"]:
                replicated.follow(state, notice)
        elif request["op"] == "adopt":
            slots = request["populated_slots"]
            ownership.adopt_keys(state, (n for n in slots if not self._initial_slots >> n & 1))
        else:
            state.stats.overflows = 0
        return None

    def _report(self, status: list[Any]) -> None:
        self._reported = ServerStatus(*status)
        if not self._events.is_paused:
            machine.report(self._enter(), self._server_status())

    def _server_status(self) -> ServerStatus:
        healthy = self._reported.healthy and not self._boot.health.fault
        return self._reported._replace(healthy=healthy)

    def _configure(self, state: State, values: ConfigValues) -> None:
        os.chdir(values["dir"])
        apply_diagnosis({"loglevel": values["loglevel"]})
        self._network.source_ip = values["bind-source-addr"] or ""
        machine.configure(state, Settings.from_directives(values))

    def _execute(self, call: Call, wait_seconds: float) -> Answer | Awaitable[Answer]:
        state = self._enter()
        try:
            reply = commands.execute(state, call)
        except CommandError as error:
            return b"", error.message
        self._commit()
        if not state.dirty and self._assigner.is_settled:
            return reply, b""
        return self._reply_later(call, reply, self._saving, wait_seconds)

    async def _reply_later(
        self, call: Call, reply: bytes, saving: asyncio.Future[None] | None, wait_seconds: float
    ) -> Answer:
        is_query = call.name in queries.HANDLERS
        if saving is not None:
            await asyncio.wait([saving], timeout=wait_seconds if is_query else None)
        try:
            if not is_query:
                require_saved(self._state)
        except CommandError as error:
            return b"", error.message
        await self._assigner.settled(wait_seconds)
        return reply, b""

    async def _assign(self, assignment: Assignment) -> None:
        request = Assign(op="assign", assignment=list(assignment))
        self._report(await self._router.request(request))

    async def _send_publications(self, messages: list[Published]) -> None:
        await self._router.request(Deliver(op="cluster-deliver", messages=messages))

    # The Environment interface of the state machine

    def connect(self, ip: str, port: int, link: Link) -> Connection:
        return self._network.connect(ip, port, link)

    def save(self) -> None:
        self._file.replace(node_lines.render(self._state))

    def deliver(self, channel: bytes, message: bytes, sharded: bool) -> None:
        self._inbox.put((channel, message, sharded))

    def log(self, level: int, text: str) -> None:
        logger.log(level, "%s", text)
