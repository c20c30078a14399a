"""Serves cluster-aware clients on a shard's own TCP port, bypassing the I/O workers.

The router (the server's control process) binds the listening sockets and hands them to the shard.
The shard then accepts clients and runs their commands in its only thread. It forwards server-wide
commands, such as CONFIG and INFO, to the router.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from operator import gt
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.boot import Topology
from actors.ipc.page import SharedPage
from lua.flags import ScriptFlags, command_flags, flags_of_call
from persistence.files.layout import slots_mask
from protocol.client.requests import encode
from protocol.commands import Command, Place
from protocol.errors import CommandError
from protocol.instants import time_reply
from protocol.slots import SLOTS
from protocol.table import NativeTable
from sessions.cluster.cluster import DROPPED, DROPPED_ANOTHERS, Cluster
from sessions.core.session import Session
from sessions.host.admin_blocks import isolated
from sessions.host.barriers import Barriers
from sessions.host.clients import ClientControl, sessions_of
from sessions.net.admission import Admission
from sessions.net.connections import Connections
from sessions.net.reactor import Reactor
from sessions.push.monitors import Monitors
from shards.execution.batch.executor import Executor
from shards.execution.scripts.scripts import ShardScripts
from shards.fanout.debug import debug
from shards.lane.effects import Gathering
from shards.port.dispatcher import LocalDispatcher
from shards.port.hearing import Hearing
from shards.port.migration import Migrator

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

LINK_PORT: Final = 0xFFFFFFFF
"""Stands for the port wherever a worker's link number is expected, as in blocking and tracking."""
DATABASES: Final = 1
"""A cluster node has only database 0."""
ROUNDS_MAX: Final = 8
"""The most times that the port polls its clients before it yields to the event loop.

Replies are immediate here, so polling again is cheaper than a loop iteration.
"""


def without(
    ranges: Sequence[tuple[int, int, int]], dropped: bytes, node: int
) -> list[tuple[int, int, int]]:
    """Return the slot `ranges` minus the slots that cluster node `node` has unassigned.

    Each range is (first slot, last slot, owner). `dropped` has one byte per slot, and marks those
    that were unassigned by a command such as CLUSTER DELSLOTS. O(slots)
    """
    found = []
    for first, last, owner in ranges:
        mark = DROPPED if owner == node else DROPPED_ANOTHERS
        start = first
        for slot in range(first, last + 1):
            if dropped[slot] == mark:
                if start < slot:
                    found.append((start, slot - 1, owner))
                start = slot + 1
        if start <= last:
            found.append((start, last, owner))
    return found


class ShardPort(Barriers):
    """Serves the clients connected directly to one shard.

    `settings` is the live configuration, by directive name.
    """

    dispatcher: LocalDispatcher

    def __init__(
        self,
        table: NativeTable,
        executor: Executor,
        settings: ConfigValues,
        *,
        index: int,
        nodes: Sequence[Sequence[Any]],
        page: SharedPage,
        loop: asyncio.AbstractEventLoop,
        tls: Any,
    ) -> None:
        self.settings = settings
        self.databases = DATABASES
        self.index = self.node = index
        self.page = page
        self.scripts: ShardScripts = executor.runner.context.scripts
        super().__init__(loop)
        self.cluster = Cluster(nodes, settings, myself=index, is_node=True)
        self.dispatcher = LocalDispatcher(table, executor, index)
        self.dispatcher.host = self
        self.dispatcher.cluster = self.cluster
        self.migrator = Migrator(self, executor, self.call, self.cluster, index)
        self.hearing = Hearing(self, index)
        self.dispatcher.subscriptions = self.hearing.subscriptions
        admission = Admission(
            settings,
            partial(page.connect_shard, index),
            partial(page.disconnect_shard, index),
            page.next_client_id,
            self.dispatcher.accounts,
        )
        self.reactor = Reactor(self.dispatcher, admission.accept)
        self.reactor.rounds_max = ROUNDS_MAX
        self.connections = Connections(
            self.dispatcher,
            self.reactor,
            admission,
            settings,
            loop,
            self.schedule_flush,
        )
        self.connections.tls.context = tls
        self.clients = ClientControl(self.dispatcher, loop, self.schedule_flush)
        self.monitors = Monitors(self.dispatcher.feed, self.dispatcher, self.schedule_flush)
        self.topology: Topology | None = None
        self.dropped: bytes | None = (
            None  # see router/control/topology/shard_ports/slot_assignment.py
        )
        self.owned = bytes(SLOTS)  # one byte per slot, 1 if this node owns it

    def install(self, topology: Topology) -> None:
        """Apply a new topology to the CLUSTER replies and MOVED errors of this shard's own port.

        Slots that this node has removed with CLUSTER DELSLOTS stay unassigned.
        """
        self.topology = topology
        slots = topology.slots
        if self.dropped is not None:
            slots = without(slots, self.dropped, self.index)
        known = len(self.cluster.nodes)
        self.cluster.set_nodes(topology.nodes)
        for index, node in enumerate(self.cluster.nodes[known:], known):
            if index != self.index:
                self._close_connections_to(node.port_offset)
        self.cluster.update(slots, topology.shards, time.time_ns() // 1_000_000)
        self.dispatcher.set_slots(slots)
        owned, self.owned = self.owned, slots_mask(self.cluster.owned(self.index))
        if owned != self.owned:
            self.hearing.subscriptions.leave_slots(bytes(map(gt, owned, self.owned, strict=False)))
            self.schedule_flush()
        self.refresh()

    def _close_connections_to(self, port_offset: int) -> None:
        """Close this shard's client connections on ports that now belong to a new cluster node.

        Those ports are the configured `port` and `tls-port`, each plus `port_offset`.
        """
        # This shard inherited the connections from a removed node that had those ports. A client
        # that is redirected to the new node would reuse its connection, and get MOVED forever.
        bases = self.cluster.settings["port"], self.cluster.settings["tls-port"]
        ports = tuple(f":{base + port_offset}" for base in bases if base)
        for session in list(sessions_of(self.dispatcher)):
            if session.local_address.endswith(ports):
                session.abort()
        self.schedule_flush()

    def drop_slots(self, slots: bytes | None) -> None:
        """Set the slots that this node treats as unassigned after CLUSTER DELSLOTS.

        `slots` is a mask with one byte per slot, nonzero for those slots. None means that there are
        none. See router/control/topology/shard_ports/slot_assignment.py.
        """
        self.dropped = slots
        assert self.topology is not None
        self.install(self.topology)

    def set_open_slots(self, states: Sequence[Sequence[int]]) -> None:
        """Record which slots CLUSTER SETSLOT has marked as migrating or importing.

        Each state is (shard, slot, other shard, is_migrating). For example, (0, 42, 1, True) means
        that shard 0 is migrating slot 42 to shard 1. With False, it is importing the slot from
        shard 1.
        """
        self.cluster.set_open(states)
        gives = {(slot, node) for node, slot, peer, gives in states if gives and peer == self.index}
        self.dispatcher.set_open(
            state for state in self.cluster.open if state[2] or state[:2] in gives
        )

    def apply(self, changes: ConfigValues) -> None:
        """Apply the directives that CONFIG SET has changed to this port and its connections.

        The shard's settings must already contain the new values.
        """
        self.connections.apply(changes)
        self.refresh()

    def refresh(self) -> None:
        """Re-evaluate whether the cluster is down. This depends on time, so call it regularly."""
        down = self.cluster.is_down(time.time_ns() // 1_000_000)
        reads_when_down = bool(self.settings["cluster-allow-reads-when-down"])
        self.dispatcher.set_down(down, reads_when_down)
        self.scripts.set_down(down, reads_when_down)

    def closed(self, session: Session) -> None:
        self.end_waiting(session, b"")
        if session.id:  # 0 is an internal session
            session.unwatch()
            self.connections.admission.closed(session)

    def finish(self) -> None:
        """Stop accepting connections, and answer the requests already received."""
        self.connections.listen(())
        self.reactor.tick()

    def declared_flags(self, session: Session, calls: list[list[bytes]]) -> int:
        return command_flags(flags_of_call(args, self.scripts.flags_of) for args in calls)

    def only_reads(self, args: list[bytes]) -> bool:
        return ScriptFlags.NO_WRITES in flags_of_call(args, self.scripts.flags_of)

    # Blocked commands

    def schedule_resume(self) -> None:
        """Resume the unblocked clients on the next loop iteration, outside any command."""
        self.loop.call_soon(self._resume)

    def _resume(self) -> None:
        for session in self.dispatcher.executor.serving.take_answered():
            if not session.closed:
                session.resume()
        self.schedule_flush()

    # WAIT and WAITAOF: without replicas, only a timeout, CLIENT UNBLOCK or a disconnect ends them

    def end_waiting(self, session: Session, reply: bytes) -> bool:
        """Send `reply` to a client blocked in WAIT or WAITAOF. Return False if it is in neither."""
        return self.acks.end(session, reply)

    def unblock(self, session: Session, error: bool) -> bool:
        """Apply CLIENT UNBLOCK to a client in WAIT or WAITAOF. Return False if it is in neither."""
        return self.acks.unblock(session, error)

    # Commands that need other processes

    async def ask_shards(self, session: Session, command: Command, args: list[bytes]) -> bytes:
        if command.name == "EXEC":
            async with isolated(self.control, self.clients, session):
                return await execute(self, session, args)
        if command.name == "MIGRATE":
            return await self.migrator.migrate_keys(args)
        return await debug(Node(self, session), args)

    # Client-side caching

    async def tell_wanted(self) -> None:
        self._tell_wanted()

    def _tell_wanted(self) -> None:
        on, *prefixes = self.dispatcher.trackers.wanted
        self.dispatcher.executor.tracking.listen(LINK_PORT, on == b"1", prefixes)

    def tracking_ended(self, gone: int, wanted: bool) -> None:
        if wanted:
            self._tell_wanted()
        if gone:
            self.dispatcher.executor.tracking.forget(gone)

    @asynccontextmanager
    async def alone(self) -> AsyncIterator[None]:
        """Lock the whole shard exclusively for the duration of the `async with` block."""
        executor = self.dispatcher.executor
        granted = self.loop.create_future()
        ticket = executor.lock_alone(lambda _: granted.set_result(None))
        try:
            if not ticket.granted:
                await granted
            yield
        finally:
            executor.unlock(ticket)
            self.schedule_flush()

    def call(
        self,
        args: Sequence[bytes],
        resp: int,
        record: Gathering | None = None,
        client: Session | None = None,
    ) -> bytes:
        """Run an internal command synchronously in database 0, and return its raw reply.

        Inside an EXEC, `record` collects the transaction's writes. If the command runs a script,
        the script's calls have the ACL permissions of `client`.
        """
        session = self.dispatcher.open_session(0)
        session.pinned = self.index
        session.resp = resp
        if client is not None:
            session.authenticate(client.permissions)
        self.dispatcher.gathers = record is not None
        with record or nullcontext():
            session.push(encode(args))
        self.dispatcher.gathers = False
        reply = session.take_output()
        session.closed_by_driver()
        return reply

    # Maintenance and statistics

    def statistics(self) -> dict[str, Any]:
        """Return the stats of the clients that are connected directly to this shard.

        ClientStats in router/control/stats/stats.py defines the fields.
        """
        stats = {**self.connections.statistics(), **self.clients.stats}
        return {**stats, "migrate_sockets": len(self.targets.idle)}

    def cron(self) -> None:
        """Refresh the cluster state, close timed-out or evicted clients, and publish I/O counters.

        Called a few times a second.
        """
        self.refresh()
        self.connections.sweep()
        self.dispatcher.evict_clients()
        self.page.set_shard(self.index, "input_bytes", self.reactor.input_bytes)
        self.page.set_shard(self.index, "output_bytes", self.reactor.output_bytes)


async def execute(port: ShardPort, session: Session, exec_args: list[bytes]) -> bytes:
    """Run an EXEC that needs another process's help, and return its raw reply.

    For example, a queued CONFIG SET must be forwarded to the control process. The whole shard stays
    locked until the EXEC ends. Raises CommandError.
    """
    async with port.alone():
        refusal = port.dispatcher.refusal_of_exec(session)
        if refusal is not None:
            session.discard()
            raise CommandError(refusal)
        runner = port.dispatcher.executor.runner
        now_ms = runner.refresh_time()
        if session.watched and not port.dispatcher.executor.watches.unchanged(session.id):
            session.discard()
            port.monitors.note_exec(session, [], exec_args)
            return b"*-1\r\n" if session.resp == 2 else b"_\r\n"
        session.unwatch()
        commands, _ = session.take_queue()
        replies = []
        record = Gathering(runner.keyspace, runner.context.channels)
        try:
            runner.freeze_time(now_ms)
            time_us = runner.read_time()
            for id, args in commands:
                runner.restore_time(now_ms, time_us)
                replies.append(await run_inside(port, session, id, args, record))
        finally:
            runner.refresh_time()
            record.end()
        port.monitors.note_exec(session, [], exec_args)
        return b"*%d\r\n%b" % (len(replies), b"".join(replies))


async def run_inside(
    port: ShardPort, session: Session, id: int, args: list[bytes], record: Gathering
) -> bytes:
    """Run one of the commands queued in a MULTI, as part of EXEC, and return its raw reply.

    `id` is the command's ID in the command table, and `record` collects the EXEC's writes.
    """
    denied = session.denial_in_exec(id, args)
    if denied is not None:
        return b"-%b\r\n" % denied
    command = session.table.by_id[id]
    try:
        if command.place is Place.ADMIN:
            return await port.ask_router(session, args, in_exec=True)
        if command.name == "CLIENT|TRACKING":
            return await port.track(session, command, args)
        if command.place is Place.HOST:  # SUBSCRIBE and related commands
            return await port.subscribe_inside(session, command, args)
        if command.place is Place.SESSION:
            reply = session.run_inside(id, args)
            runner = port.dispatcher.executor.runner
            return time_reply(runner.read_time()) if command.name == "TIME" else reply
        if command.name == "DEBUG":
            return await debug(Node(port, session, record), args)
        if command.name == "MIGRATE":
            return await port.migrator.migrate_keys(args, record)
        started = time.perf_counter_ns()
        reply = port.call(args, session.resp, record, session)
        elapsed = time.perf_counter_ns() - started
        port.dispatcher.count_call(session, id, elapsed, args, reply)
        return reply
    except CommandError as error:
        return b"-%b\r\n" % error.message
    finally:
        port.monitors.note(session, id, session.database, args)


class Node:
    """Presents one shard to the DEBUG command as if it were the whole server.

    It implements shards.fanout.debug.Targets, for clients that are connected directly to the shard
    in cluster mode.
    """

    def __init__(self, port: ShardPort, session: Session, record: Gathering | None = None) -> None:
        self.port = port
        self.session = session
        self.record = record  # collects the writes of the enclosing EXEC, if any
        self.settings = port.settings
        self.resp = session.resp
        self.databases = port.databases
        self.count = 1

    def of(self, key: bytes) -> int:
        return 0

    async def run(self, shard: int, args: Sequence[bytes]) -> bytes:
        return self.port.call(args, self.resp, self.record)

    async def everywhere(self, args: Sequence[Sequence[bytes]]) -> bytes:
        return await self.run(0, args[0])

    def slots_of(self, shard: int) -> bytes:
        """Return this shard's slots as a mask with one byte per slot.

        `shard` is ignored, because this class presents a single shard as if it were the whole
        server.
        """
        return self.port.owned

    async def ask_router(self, args: list[bytes]) -> bytes:
        in_exec = self.record is not None
        return await self.port.ask_router(self.session, args, in_exec=in_exec)
