"""Connects a shard to the Redis Cluster that this server has joined.

With `cluster-member server`, the whole server is one cluster node, and a separate process speaks
the cluster bus protocol. A shard reaches that process through the router (the control process). It
learns of slot changes this way, and exchanges pub/sub messages with the other nodes.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Any

from actors.ipc.mailbox import MemoryLink
from actors.ipc.messages import Deliver, Relay, ViewChanged
from lua.flags import command_flags, flags_of_call
from protocol.commands import F
from sessions.cluster.cluster import Cluster
from sessions.cluster.gate import Gate
from sessions.cluster.messages import BATCH_BYTES_MAX, MESSAGE_OVERHEAD_BYTES
from sessions.cluster.shared_view import SharedView
from sessions.push.subscriptions import read_message
from shards.durability.appendonly import AppendOnly
from shards.execution.scripts.scripts import ShardScripts
from shards.lane.channels import forwarded
from shards.migration.moving import ALL_SLOTS
from shards.process.router_client import RouterClient
from shards.process.scheduler import Scheduler

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

logger = logging.getLogger("shardis")


class ShardNode:
    """Handles a shard's traffic with other cluster nodes: slot changes and pub/sub.

    Outgoing pub/sub messages go through the router (the control process), and are dropped if it
    falls too far behind.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        scripts: ShardScripts,
        appendonly: AppendOnly,
        router: RouterClient,
        settings: ConfigValues,
        view: SharedView,
    ) -> None:
        self._scheduler = scheduler
        self._executor = executor = scheduler.executor
        self._scripts = scripts
        self._router = router
        runner = executor.runner
        self._channels = runner.context.channels
        self._gate = Gate(runner.table, router.boot.page, view, settings)
        self._gate.exists = runner.has_key
        self._gate.declares_writes = self._declares_writes
        runner.set_gate(self._gate)
        scripts.join_cluster(Cluster.of_server(settings))
        # Treat the router like a worker with subscribers. A message is then sent only after
        # earlier writes are in the AOF, and never if its transaction rolls back.
        self._link = MemoryLink("bus", self._relay)
        logged = appendonly.wrap(self._link)
        self._number = executor.add_links(logged, MemoryLink("bus-bulk"))
        appendonly.links[self._number] = logged
        self._channels.set_bus(self._number)

    def answer(self, message: ViewChanged | Deliver) -> bool:
        if message["op"] == "cluster-deliver":
            self._channels.send_locally(message["messages"])
            self._serve()
            return True
        if self._executor.serving.blocking.waited_keys:
            # Workers resubmit these blocked commands, which are then redirected.
            routes = self._gate.refresh()
            self._executor.serving.leave_slots(routes.foreign() if routes.view.ok else ALL_SLOTS)
            self._serve()
        keyspace = self._executor.runner.keyspace
        return any(keyspace.slot_size(0, slot) for slot in message["lost_slots"])

    def _serve(self) -> None:
        self._executor.serve_waiters()
        self._scheduler.serve_more()

    def _declares_writes(self, args: list[bytes]) -> bool:
        """Whether `args` calls a script or function whose declared flags lack `no-writes`.

        Return False for an unknown script, and for one without a shebang, which declares no flags.
        """
        return F.WRITE in command_flags([flags_of_call(args, self._scripts.flags_of)])

    def _relay(self, link: MemoryLink, data: bytes) -> None:
        control = self._router.control
        assert control is not None
        batch = Relay(op="cluster-relay", messages=[])
        room = BATCH_BYTES_MAX
        for time_ns, message in forwarded(data):
            size = len(message[0]) + len(message[1]) + MESSAGE_OVERHEAD_BYTES
            if size > BATCH_BYTES_MAX:
                logger.warning("Not sending a message of %d bytes to other cluster nodes", size)
                continue
            if size > room:
                control.notify(batch)
                batch["messages"], room = [], BATCH_BYTES_MAX
            batch["messages"].append((time_ns, message))
            room -= size
        control.start_request(batch).add_done_callback(partial(self._acknowledge, len(data)))

    def _acknowledge(self, size: int, request: asyncio.Future[Any]) -> None:
        if not request.cancelled():
            request.exception()
        self._link.deliver(read_message(self._router.boot.epoch, size))
        self._scheduler.wake(self._number)
