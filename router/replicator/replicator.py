"""Runs the replicator, the process that handles replication as a primary and as a replica.

The router tells it which role the server has. Commands then flow through it like this:

    primary   shards -> `Stream` -> backlog -> `Replicas`
    replica   primary -> `PrimaryLink` -> shards, and once applied -> backlog -> `Replicas`

`Replicas` sends the backlog's new commands to this server's own replicas. The replicator owns that
backlog, along with the replication IDs and offset. It is built on `Worker`, but listens on no
client port.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Awaitable
from dataclasses import replace
from typing import Any, Final

from actors.ipc.boot import Boot
from actors.ipc.control import ControlLink
from actors.ipc.messages import GiveOrder, ToChild, ToRouter
from actors.system.scheduling import apply_scheduling
from protocol.client.requests import encode
from protocol.settings.replica_mode import expects_failovers
from protocol.table import NativeTable
from replication import orders
from replication.checkpoint import Checkpoint
from replication.history import History, new_id
from replication.primary.confirmer import Confirmer
from replication.primary.connection import Replica
from replication.primary.handover import Handover
from replication.primary.lag import WriteLag
from replication.primary.replicas import Replicas
from replication.primary.request import status_path, sync_path, waits_path
from replication.primary.waits import GETACK, ClientsLink, Waits
from replication.spill import SpillDisk
from replication.status import LinkStatus, Status, SyncStats
from replication.stream.source import Stream
from router.replicator.primary_client import PrimaryClient
from router.replicator.progress import Progress
from router.worker.replica.link import PrimaryLink
from router.worker.worker import HEAP_BLOCK_BYTES_MAX, Worker
from sessions.core.session import Session
from sessions.host.clients import EXCLUSIVE
from shards.memory.heap import map_large_buffers

TICK_SECONDS: Final = 0.1
FLUSH_POLL_SECONDS: Final = 0.005
TICKS_PER_SECOND: Final = 10
UNUSED_SECONDS: Final = 10.0
"""The replicator reports itself as unused after this long without a backlog, replica or primary."""
PING: Final = encode([b"ping"])

_log = logging.getLogger("shardis")


class Replicator(Worker):
    def __init__(self, boot: Boot, table: NativeTable) -> None:
        super().__init__(boot, table)
        before = Status.decode(self.settings.pop("replication"))
        self.history = History(self.settings.pop("replication-next-start"))
        self.history.replid, self.history.offset = before.replid, before.offset
        self.history.on_new_id = self._history_changed
        self.stream = Stream(boot, table, self.loop, self._emit, self._stream_broken, self._ask)
        self._checkpoint: Checkpoint = self.settings.pop("replication-checkpoint")
        self._has_taken_over = asyncio.Event()
        self._is_taking_over = self._checkpoint.is_used
        if not self._is_taking_over:
            self._has_taken_over.set()
        self.history.on_record = self.stream.on_cursors = self._save_checkpoint
        self.lag = WriteLag(self.stream.after_drain, lambda: self.waits.write_offset)
        self.replicas = Replicas(
            table,
            self.history,
            self.stream,
            self.settings,
            self._settle,
            self._replicas_changed,
            self.lag,
            SpillDisk(self.settings, lambda: boot.page.total("plain_memory")),
        )
        self.replicas.stats = before.stats
        self.replicas.follower_seen_ms = before.follower_seen_ms
        self.replicas.backup_ms = before.backup_ms
        self.replicas.is_chained = bool(self.settings["replicaof"])
        self.waits: Waits = Waits(self.replicas, self.stream)
        self.progress = Progress(self.stream)
        self.link: PrimaryLink | None = None
        self._primary: orders.Follow | None = None
        self._primary_client: PrimaryClient | None = None
        self._changing = asyncio.Lock()  # held to change the role, or start or stop the stream
        self.confirmer = Confirmer(
            boot.health.confirmations,
            self.settings,
            self.replicas,
            self.stream,
            self.waits,
            is_changing=self._changing.locked,
            is_frozen=lambda: self.waits.is_frozen or self.clients.mode == EXCLUSIVE,
        )
        self.replicas.on_ack = self.confirmer.acknowledged
        self.replicas.confirmed_offset = self.confirmer.confirmed_offset
        self._recognized: set[int] = set()  # replicas' client IDs; see orders.Recognize
        self.confirmer.is_member = self._is_member
        if not self._is_taking_over:
            self.confirmer.history_changed()
        self._servers: dict[str, asyncio.Server | Handover] = {}
        self._crashes = before.crashes
        self._version = before.version
        self._reported: object = None
        self._ticks = 0
        self._asleep_until = self._heard_at = 0.0
        self._pinged_at = self._used_at = self._needed_at = time.monotonic()
        self.loop.call_later(TICK_SECONDS, self._tick)

    async def _start(self) -> None:
        map_large_buffers(HEAP_BLOCK_BYTES_MAX)
        self.stream.poller = self.confirmer.poller = self.reactor
        with contextlib.suppress(OSError):  # without this socket, workers ask the router
            await self._serve_status()
        await super()._start()
        if self._is_taking_over:
            await self._take_over()

    async def _take_over(self) -> None:
        """Restore a crashed replicator's replication ID, offset and backlog from its checkpoint.

        If there is no checkpoint or any writes are missing, replicas need a full sync instead.
        """
        saved = None if self.replicas.is_chained else self._checkpoint.load()
        if await self.stream.take_over(saved and saved.cursors) and saved is not None:
            self._checkpoint.restore(saved, self.history)
            self.waits.write_offset = saved.offset
            _log.info("Continuing the replication history at offset %d", saved.offset)
        else:
            if not self.replicas.is_chained:
                _log.warning("The replication history cannot be continued after the crash")
            self._checkpoint.use(False)
            self.confirmer.history_changed()
        self._is_taking_over = False
        self._has_taken_over.set()
        self._configure_stream()
        self.stream.resume()

    def _configure_stream(self) -> None:
        if not self._is_taking_over:
            self.confirmer.refresh()
            if is_urgent := expects_failovers(self.settings) or self.confirmer.is_on:
                self._checkpoint.use(True)
            self.stream.set_urgent(is_urgent, outlasts_shards=bool(self.settings["sentinel-group"]))

    def _save_checkpoint(self, data: bytes = b"") -> None:
        if self._is_taking_over:
            return
        if self.stream.cursors is None:
            self._checkpoint.forget()
        else:
            self._checkpoint.save(self.history, self.stream.cursors, data)

    async def _serve_status(self) -> None:
        def describe(message: GiveOrder) -> Awaitable[dict[str, Any]]:
            self._report()
            return self._obey(orders.Describe(**message["fields"]))

        path = status_path(self.boot.directory, self.boot.epoch)
        if not os.access(path, os.F_OK):
            self._servers[path] = await self.loop.create_unix_server(
                lambda: ControlLink(describe), path
            )

    def connection_closed(self, session: Session) -> None:
        """Do nothing, since the replicator has no client connections that count towards maxclients.

        Its sessions are internal, such as the one that represents this server's primary.
        """

    def _on_control(self, message: ToChild) -> Any:
        match message["op"]:
            case "replication-order":
                return self._obey(orders.Order.decode(message))
            case "stream-cut":
                return self.stream.cut(message["path"])
            case "topology":
                self.stream.topology_changed(len(message["shards"]))
            case "config":
                self.loop.call_soon(self._configure_stream)
            case "resetstat":
                self.replicas.stats = SyncStats(input_bytes=-self._link_status.input_bytes)
        return super()._on_control(message)

    async def _ask(self, message: ToRouter) -> Any:
        assert self.control is not None
        return await self.control.request(message)

    async def _obey(self, order: orders.Order) -> dict[str, Any]:
        if not isinstance(order, orders.Describe):
            await self._has_taken_over.wait()
        match order:
            case orders.Describe(drain_seconds) if drain_seconds:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(drain_seconds):
                        await self.stream.drain()
                    is_whole = not (self._is_taking_over or self.stream.has_gap)
                    return self._status(drained=is_whole).encode()
            case orders.Settle():
                await self._settle()
                self.stream.reselect()  # a replica that resumes here does not know the database
            case orders.CatchUp() if self.link is not None:
                await self.link.catch_up()
            case orders.Listen():
                await self._listen()
            case orders.Resume(replid, offset, database):
                self.history.adopt(replid, offset, database)
                if not self.replicas.is_chained:  # the saved ID is valid only up to this offset
                    await self._promote()
            case orders.Follow():
                await self._follow(order)
            case orders.Detach():
                await self._follow(None)
            case orders.Promote():
                await self._promote()
            case orders.EndHistory(crashes):
                await self._end_history()
                self._crashes = crashes
            case orders.Flush(seconds):
                is_flushed = await self._deliver(seconds)
                return replace(self._status(), is_flushed=is_flushed).encode()
            case orders.Freeze(frozen):
                self.waits.is_frozen = frozen
                self.confirmer.advance()
            case orders.RequestAcks() if self._is_source:
                self.history.append(GETACK)
            case orders.Recognize(client):
                connected = {one.request.client for one in self.replicas.all}
                self._recognized = (self._recognized | {client}) & connected
                self.confirmer.refresh()
            case orders.Inject(args) if self._is_source:
                await self.stream.drain()
                self._emit(encode(args))
            case orders.Sleep(seconds):
                self._asleep_until = time.monotonic() + seconds
                if self.link is not None:
                    self.link.asleep_until = self._asleep_until
            case orders.ChangeId():
                self.history.change_id()
                self._save_checkpoint()
        return self._status().encode()

    async def _listen(self) -> None:
        self._used_at = self._needed_at = time.monotonic()
        self._configure_stream()
        place = self.boot.directory, self.boot.epoch
        syncs, waits = sync_path(*place), waits_path(*place)
        for path in [path for path in self._servers if not os.access(path, os.F_OK)]:
            self._servers.pop(path).close()
        await self._serve_status()
        if not os.access(syncs, os.F_OK):
            self._servers[syncs] = Handover(syncs, self.replicas, self.spawn)
        if not os.access(waits, os.F_OK):
            self._servers[waits] = await self.loop.create_unix_server(
                lambda: ClientsLink(self.waits), waits
            )

    # Roles

    async def _follow(self, primary: orders.Follow | None) -> None:
        async with self._changing:
            had_stopped = self._link_status.stopped
            await self._stop_link()
            if had_stopped:  # a partial resync would bring the same bad command again
                self.history.invalidate()
            if not self.replicas.is_chained:
                self.replicas.is_chained = True
                self.confirmer.restart()
                await self.replicas.abort_syncs()
                await self.stream.drain()
                await self.stream.stop()
                self.waits.fail_all()
                self.history.database = -1  # the new primary's stream begins with SELECT
            if primary is None:
                self.replicas.drop_all()
                return
            if primary.was_primary and not self.history.resumable:
                self.history.change_id()  # PSYNC will offer this ID, and must be refused
            self._start_link(primary)

    async def _promote(self) -> None:
        async with self._changing:
            history = self.history
            await self._stop_link()
            if history.resumable and not self.stream.running:
                history.continue_as(new_id())
                history.database = -1
                _log.info(
                    "Setting secondary replication ID to %s, valid up to offset: %d. New "
                    "replication ID is %s",
                    *(history.replid2, history.second_offset, history.replid),
                )
                self.waits.write_offset = history.offset
                self.stream.reselect()
                await self.stream.start()
            elif not self.stream.running:
                await self.stream.stop()  # the shards may have been recording since they started
            self.replicas.is_chained = False
            self._used_at = time.monotonic()

    async def _end_history(self) -> None:
        self.history.invalidate()
        async with self._changing:
            primary = self._primary
            await self._stop_link()
            await self.stream.stop()
            self.history.invalidate()  # a sync that was in flight may have finished meanwhile
            if primary is not None:
                self._start_link(replace(primary, failover=False, was_primary=False))

    def _start_link(self, primary: orders.Follow) -> None:
        self._primary = primary
        self.link = PrimaryLink(
            self,
            self.history,
            (primary.host, primary.port),
            failover=primary.failover,
            was_primary=primary.was_primary,
            on_change=self._link_changed,
            health=self.boot.health,
        )
        self.link.start()

    async def _stop_link(self) -> None:
        if self.link is not None:
            await self.link.stop()
            status = self.link.status
            heard_at = status.last_io if status.state == "connected" else status.down_since
            self._heard_at = heard_at or self._heard_at
            self.replicas.stats.input_bytes += status.input_bytes
            self.link = self._primary = None
            self._link_changed()

    def _link_changed(self) -> None:
        if self.link is not None and self.link.status.state == "connected":
            self._primary_client = self._primary_client or PrimaryClient(self, self.link)
        elif self._primary_client is not None:
            self._primary_client.session.closed_by_driver()
            self._primary_client = None
        self._report()

    # The stream

    @property
    def _is_source(self) -> bool:
        """Whether this server may add its own commands to the replication stream.

        That requires it to be a primary, and to have a backlog.
        """
        return not self.replicas.is_chained and self.history.resumable

    def _emit(self, data: bytes) -> None:
        self.waits.append_writes(data)

    async def _settle(self) -> None:
        if self.link is not None:
            await self.link.between_rounds()
        await self.stream.drain(is_cut=True)

    async def _deliver(self, seconds: float) -> bool:
        replicas = max(len(self.replicas.online), 1)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.stream.drain()
                if self._is_source:
                    self.history.append(GETACK)
                while self._is_source and self.stream.running:
                    # Wait for all replicas, because sentinels rank them by priority before offset.
                    acked = self.waits.count(self.waits.write_offset, fsynced=False)
                    if acked >= replicas:
                        return True
                    await asyncio.sleep(FLUSH_POLL_SECONDS)
        return False

    def _stream_broken(self, reason: str) -> None:
        _log.warning("The replication history has ended: %s. Replicas need a full sync", reason)
        self.history.invalidate()

    def _history_changed(self) -> None:
        self.waits.write_offset = self.history.offset
        self.lag.reset()
        self._checkpoint.forget()
        self.waits.fail_all()
        self.confirmer.history_changed()
        self.replicas.drop_all()

    def _is_member(self, replica: Replica) -> bool:
        listed = self.settings["sentinel-servers"].split()
        return not listed or replica.name in listed or replica.request.client in self._recognized

    def _replicas_changed(self) -> None:
        self.confirmer.refresh()
        self.waits.recount()
        self._report()

    # Periodic work

    def _tick(self) -> None:
        self.loop.call_later(TICK_SECONDS, self._tick)
        if self.cron_paused or time.monotonic() < self._asleep_until:
            return
        self.waits.tick()
        self._configure_stream()
        if self._is_source and self.settings["min-replicas-to-write"]:
            self.lag.sample(self.settings["min-replicas-max-lag"])
        else:
            self.lag.reset()
        self.replicas.start_sync()
        self.replicas.trim()
        self.replicas.memory.tick()
        if self._primary_client is not None:
            self._primary_client.refresh(self.history.database)
        self._ticks += 1
        if self._ticks % TICKS_PER_SECOND == 0:
            self.replicas.every_second()
            self._ping()
            self._expire_backlog()
            self.progress.check(self._status())
        self._report()

    def _ping(self) -> None:
        if self.clients.mode == EXCLUSIVE:  # an EXEC with admin commands needs a fixed offset
            return
        now = time.monotonic()
        if now - self._pinged_at >= self.settings["repl-ping-replica-period"] - TICK_SECONDS:
            self._pinged_at = now
            if self._is_source and self.replicas.all and not self.waits.is_frozen:
                self.history.append(PING)

    def _expire_backlog(self) -> None:
        now, ttl = time.monotonic(), self.settings["repl-backlog-ttl"]
        if self.replicas.all or self.replicas.is_chained or self.waits.pending:
            self._used_at = now
        elif self.history.resumable and 0 < ttl < now - self._used_at:
            _log.info("Replication backlog freed after %d seconds without connected replicas.", ttl)
            self.spawn(self._end_history())

    # Status

    @property
    def _link_status(self) -> LinkStatus:
        return LinkStatus() if self.link is None else self.link.status

    @property
    def _is_unused(self) -> bool:
        """Whether there has been no backlog, replica or primary for UNUSED_SECONDS.

        Evaluating this also updates the time of the last use, so it must be done at every tick.
        """
        has_peers = self.replicas.is_chained or self.replicas.is_busy or self.waits.pending
        has_history = self.history.resumable or self.stream.running
        if has_peers or has_history or self._changing.locked():
            self._needed_at = time.monotonic()
        return time.monotonic() - self._needed_at > UNUSED_SECONDS

    def traffic(self) -> tuple[int, int]:
        stats = self.replicas.stats
        return stats.input_bytes + self._link_status.input_bytes, stats.output_bytes

    def _report(self) -> None:
        link, replicas = self._link_status, self.replicas
        self.boot.health.set_good_replicas(replicas.good_count, replicas.heard_count)
        facts = (
            (link.state, link.failover, link.primary_port),
            (len(replicas.all), replicas.good_count, replicas.relays, self._is_unused),
            (replicas.sends_snapshot, [replica.state for replica in replicas.counted]),
            replicas.follower_seen_ms,
        )
        if facts != self._reported and self.control is not None:
            self._reported = facts
            self.control.notify({"op": "replication-report", "status": self._status().encode()})

    def _status(self, *, drained: bool = False) -> Status:
        history, replicas, link = self.history, self.replicas, self._link_status
        self._version += 1
        self.boot.health.set_good_replicas(replicas.good_count, replicas.heard_count)
        replicas.trim()
        status = Status(
            version=self._version,
            replid=history.replid,
            replid2=history.replid2,
            offset=history.offset,
            second_offset=history.second_offset,
            database=history.position.database,
            has_backlog=history.resumable,
            backlog_bytes=0 if history.backlog is None else history.backlog.size,
            spilled_bytes=replicas.memory.spilled_bytes,
            good_replicas=replicas.good_count,
            acked_replicas=self.waits.count(self.waits.write_offset, fsynced=False)
            if drained
            else 0,
            fsynced_replicas=self.waits.count(self.waits.write_offset, fsynced=True)
            if drained
            else 0,
            crashes=self._crashes,
            is_unused=self._is_unused,
            sends_snapshot=replicas.sends_snapshot,
            replicas=[replica.status() for replica in replicas.counted],
            relays=replicas.relays,
            followers=replicas.follower_count,
            follower_offset=replicas.follower_offset,
            follower_seen_ms=replicas.follower_seen_ms,
            backup_ms=replicas.backup_ms,
            heard_at=self._heard_at,
            link=link,
            stats=replace(replicas.stats, input_bytes=self.traffic()[0]),
        )
        return replace(status, stall=self.progress.longest_stall(status))


def replicator_main(boot: Boot, table: NativeTable) -> None:
    """Run the replicator process. This never returns: the process ends with os._exit."""
    apply_scheduling(boot.config["sched-batch"] == "yes", str(boot.config["worker-cpulist"]))
    Replicator(boot, table).run()
