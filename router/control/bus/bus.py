"""Starts, stops and configures the cluster bus process, and forwards commands to it."""

from __future__ import annotations

import asyncio
import contextlib
import math
import socket
import time
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.control import ControlClosed, ControlFailure
from actors.ipc.listening import Listener
from actors.ipc.messages import Published
from cluster.bus.commands import queries
from cluster.bus.commands.call import COUNT_KEYS, Call
from cluster.bus.core import manual
from cluster.bus.core.assignment import Assignment
from cluster.bus.core.settings import listening_port
from cluster.bus.core.state import ServerStatus
from cluster.bus.runtime.messages import BusStatus, ToBus, ToRouter
from cluster.bus.runtime.network import TlsContexts
from cluster.bus.runtime.relay import Relay
from cluster.bus.runtime.service import BusBoot
from cluster.slot_arguments import slot_of
from protocol.errors import CommandError
from router.common.listeners import ListenError, open_group
from router.common.log import logger
from router.config import Config, set_failed
from router.control.bus.process import BusProcess
from router.control.bus.role import NodeRole
from router.control.lifecycle.endpoint import NOT_TLS
from router.control.supervisor.supervisor import StartError, Supervisor
from sessions.cluster.cluster import PORT_MAX
from sessions.cluster.view import ClusterView
from sessions.net.tls_context import TlsError

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

REPORT_SECONDS: Final = 0.25
RESTART_SECONDS_MAX: Final = 10.0
"""How long a command waits for the bus process to restart."""
CHANGE_SECONDS_MAX: Final = 60.0
"""How long a reply waits for the workers and shards to apply the command's outcome."""
QUERY_SECONDS_MAX: Final = 2.0
"""Replaces CHANGE_SECONDS_MAX for queries, and inside EXEC, whose locks may block a role change."""
UNAVAILABLE: Final = b"CLUSTERDOWN The cluster bus is not running"
NOT_FROM_SCRIPT: Final = b"ERR This Redis command is not allowed from script"


class Bus:
    def __init__(self, config: Config, supervisor: Supervisor, role: NodeRole) -> None:
        self.process = BusProcess(supervisor.plan, self._boot, self._requested)
        self.status = BusStatus()
        self._config = config
        self._supervisor = supervisor
        self._role, self.data = role, role.data
        self._outbox = Relay("other cluster nodes", self._send_publications)
        self._listeners: list[Listener] = []
        self._port = 0
        self._tls = TlsContexts()
        self._node_id = ""
        self._wakes_at = 0.0
        self._tasks: list[asyncio.Task[None]] = []
        role.data.to_bus = self.publish
        role.on_change = self._report_now

    async def start(self, served_until: float) -> None:
        """Start the bus process, and wait until the node's cluster view and role are known.

        After an upgrade, `served_until` is the monotonic time at which the old server stopped
        serving. Raises StartError.
        """
        self._listen()
        self.status = BusStatus(served_at=self.status.served_at or int(served_until * 1000))
        self._role.is_loaded = False
        supervising = asyncio.create_task(self.process.supervise())
        ready = asyncio.create_task(self.process.ready.wait())
        self._tasks = [supervising, *map(asyncio.create_task, (self._report(), self._role.poll()))]
        await asyncio.wait([supervising, ready], return_when=asyncio.FIRST_COMPLETED)
        if ready.cancel():
            raise StartError("the cluster bus exited during startup")

    def _listen(self) -> None:
        values = self._config.values
        self._port, addresses = listening_port(values), values["bind"].split()
        if not addresses or not values["tls-port" if values["tls-cluster"] else "port"]:
            raise StartError("a cluster node needs bind and port, or tls-port with tls-cluster")
        if self._port > PORT_MAX:
            raise StartError(f"the cluster bus port {self._port} is too high; set cluster-port")
        try:
            self._tls = TlsContexts.load(values)
            self._listeners = open_group("tcp", addresses, self._port, values)
        except ListenError, TlsError:
            raise StartError(f"the cluster bus cannot listen on port {self._port}") from None

    async def loaded(self) -> None:
        """Tell the bus that the shards have loaded their data.

        This node may then announce itself to the rest of the cluster.
        """
        await self._adopt_keys()
        self._role.is_loaded = True
        self._report_now()

    async def _adopt_keys(self) -> None:
        slots = []
        with contextlib.suppress(CommandError):  # a shard has crashed since it loaded its data
            slots = [slot for slot, keys in enumerate(await self.data.key_counts()) if keys]
        self._notify({"op": "adopt", "populated_slots": slots})

    async def stop(self) -> None:
        """Stop the bus process, and release the bus port and nodes file. `start` may follow."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for listener in self._listeners:
            listener.close()

    def _boot(self, control: socket.socket) -> BusBoot:
        # A new bus process knows nothing of a manual failover or of overdue pings. So it continues
        # the lease (the time limit for serving keys) only if no manual failover is pausing writes
        # and the bus is not crashing repeatedly. Otherwise it rejoins like a restarted node.
        inherits = self.process.failures <= 1 and not self._role.is_pausing
        served_at = self.status.served_at if inherits else 0
        plan, values = self._supervisor.plan, self._values()
        return BusBoot(
            control,
            self._listeners,
            plan.page,
            plan.health,
            self.data.shared_view,
            values,
            self._tls,
            self._node_id,
            served_at,
        )

    def _values(self) -> ConfigValues:
        return {**self._config.snapshot(), "cluster-port": self._port}

    def check(self, changes: ConfigValues) -> None:
        """Raise SetError if the bus could not work with these configuration changes."""
        if name := _tls_directive(changes):
            try:
                TlsContexts.load({**self._config.values, **changes})
            except TlsError:
                raise set_failed(name, NOT_TLS) from None

    def configure(self, changes: ConfigValues) -> None:
        """Forward a committed CONFIG SET to the bus."""
        if reload_tls := bool(_tls_directive(changes)):
            with contextlib.suppress(TlsError):
                self._tls = TlsContexts.load(self._config.values)
        self._notify({"op": "configure", "values": self._values(), "reload_tls": reload_tls})

    def sleep(self, seconds: float) -> None:
        """Stop the bus from sending packets for `seconds`, as DEBUG SLEEP does in Redis."""
        if 0 < seconds < math.inf:
            self._wakes_at = time.monotonic() + seconds
            self._report_now()

    def follow(self, notices: list[list[bytes]]) -> None:
        """Forward to the bus the CLUSTER commands that this replica received from its primary.

        Each of `notices` is one command's arguments after CLUSTER, such as those of SETSLOT.
        """
        self._notify({"op": "follow", "notices": notices})

    def reset_stats(self) -> None:
        self._notify({"op": "reset-stats"})

    def publish(self, messages: Iterable[Published]) -> None:
        for message in messages:
            self._outbox.put(message)

    async def _send_publications(self, messages: list[Published]) -> None:
        await self._request({"op": "publish", "messages": messages})

    async def execute(self, caller: Mapping[str, Any], args: list[bytes]) -> bytes:
        """Run a CLUSTER or DEBUG subcommand in the cluster bus process, and return its RESP reply.

        `caller` describes the client (see `Caller` in actors/ipc/messages). Raises CommandError.
        """
        call = Call(args, caller.get("resp", 2), caller.get("tls", self._config["tls-cluster"]))
        is_query = call.name in queries.HANDLERS
        wait = QUERY_SECONDS_MAX if is_query or caller.get("exec") else CHANGE_SECONDS_MAX
        if caller.get("script"):  # the script's shard can apply no change until it has the reply
            if not is_query:
                raise CommandError(NOT_FROM_SCRIPT)
            wait = 0
        has_keys = None
        if call.name in (b"FLUSHSLOTS", b"REPLICATE", b"RESET"):
            has_keys = any(await self.data.key_counts())
        reply, error = await self._execute(call._replace(has_keys=has_keys), wait)
        if error == COUNT_KEYS:
            has_keys = any(await self.data.key_counts([slot_of(args[2])]))
            reply, error = await self._execute(call._replace(has_keys=has_keys), wait)
        if error:
            raise CommandError(error)
        if call.name == b"FAILOVER":
            self._role.hurry(manual.TIMEOUT_MS / 1000)
        elif call.name == b"REPLICATE":
            self._role.restart_stopped_link()
        return bytes(reply)

    async def _execute(self, call: Call, wait: float) -> Any:
        try:
            if not self.process.ready.is_set():
                async with asyncio.timeout(RESTART_SECONDS_MAX):
                    await self.process.ready.wait()
            status = list(self._server_status())
            return await self._request(
                {"op": "execute", "call": list(call), "wait_seconds": wait, "status": status}
            )
        except ControlClosed, TimeoutError:
            raise CommandError(UNAVAILABLE) from None

    def _server_status(self) -> ServerStatus:
        return self._role.status(is_awake=time.monotonic() >= self._wakes_at)

    def _report_message(self) -> ToBus:
        return {"op": "report", "status": list(self._server_status())}

    def _report_now(self) -> None:
        self._notify(self._report_message())

    async def _report(self) -> None:
        """Keep exchanging status with the bus process, and kill it if it stops answering.

        It has worker-stuck-timeout seconds to answer.
        """
        while await self.process.ready.wait():
            if self.process.link is None:
                continue
            answer = self.process.link.start_request(self._report_message())
            # Count timeouts, not clock time, so a suspended machine does not look like a stuck bus.
            waited = 0
            while not (await asyncio.wait([answer], timeout=1))[0]:
                waited += 1
                if waited == self._config["worker-stuck-timeout"]:
                    logger.warning("Killing the cluster bus because it is stuck")
                    self.process.kill()
            with contextlib.suppress(ControlClosed, ControlFailure):
                self.status = BusStatus(*answer.result())
            await asyncio.sleep(REPORT_SECONDS)

    def _notify(self, message: ToBus) -> None:
        if self.process.link is not None:
            self.process.link.notify(message)

    async def _request(self, message: ToBus) -> Any:
        if self.process.link is None:
            raise ControlClosed("the cluster bus is not running")
        return await self.process.link.request(message)

    async def _requested(self, request: ToRouter) -> ServerStatus | None:
        if request["op"] == "cluster-deliver":
            await self.data.deliver(request["messages"])
            return None
        encoded, *fields = request["assignment"]
        view = ClusterView.decode(encoded)
        self._node_id = view.nodes[view.myself].id
        await self._supervisor.to_its_end(self._role.apply(Assignment(view, *fields)))
        if self.process.link is not None and not self.process.ready.is_set():
            self.process.ready.set()
            if self._role.is_loaded:  # the previous bus may have died with deletions pending
                self._supervisor.to_its_end(self._adopt_keys())
        return self._server_status()


def _tls_directive(changes: ConfigValues) -> str:
    return next((name for name in changes if name.startswith("tls-")), "")
