"""Serves this server's replicas: partial or full resync, streaming, timeouts and output limits."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from actors.ipc.pressure import STEP_BYTES
from protocol.table import NativeTable
from replication.backlog import BLOCK_BYTES
from replication.history import History, Position
from replication.primary.connection import Replica
from replication.primary.full_sync import FullSync
from replication.primary.lag import WriteLag
from replication.primary.memory import CopyMemory
from replication.spill import SpillDisk
from replication.status import ANNOUNCE, SyncStats
from replication.stream.source import Stream

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

REPLICA_CLASS: Final = 1
"""The index of the replica class in the client-output-buffer-limit setting."""
RELAY_SILENCE_SECONDS_MAX: Final = 3.0
DEFER_SECONDS: Final = 0.004
DEFERRED_BYTES_MAX: Final = 128 << 10
"""With min-sync-replicas, only the fastest replica gets each write at once.

The other replicas get writes in batches, after DEFER_SECONDS or this many bytes.
"""
NO_LINK: Final = b"-NOMASTERLINK Can't SYNC while not connected with my master\r\n"

_log = logging.getLogger("shardis")


class BackupProgress(NamedTuple):
    offset: int  # how much of the stream the backup client has received
    time_ms: int  # the reported time of the latest restorable state
    clamped_ms: int  # `time_ms`, but no later than when that value was first reported


class Replicas:
    """Manages the connected replicas: syncs them, streams writes to them, and drops slow ones."""

    def __init__(
        self,
        table: NativeTable,
        history: History,
        stream: Stream,
        settings: ConfigValues,
        settle: Callable[[], Awaitable[None]],
        on_change: Callable[[], None],
        lag: WriteLag,
        disk: SpillDisk,
    ) -> None:
        self._lag = lag
        self.table = table
        self.history = history
        self._stream = stream
        self._settings = settings
        # Called while writes are paused. Waits until the offset covers every write so far.
        self._settle = settle
        self._on_change = on_change  # called when a replica comes or goes, or a full sync ends
        self.on_ack: Callable[[Replica], None] = lambda _: on_change()  # for each REPLCONF ACK
        # With min-sync-replicas, clients wait for the stream after this offset. Otherwise None.
        self.confirmed_offset: Callable[[], int | None] = lambda: None
        self._untrimmed_bytes = self._unreported_bytes = 0
        self._disk = disk
        self.memory = CopyMemory(self, stream, disk)
        self.stats = SyncStats()
        self.is_chained = False  # this server is itself a replica, and passes its stream on
        self.all: tuple[Replica, ...] = ()  # including continuous backup clients (followers)
        self.fastest: Replica | None = None  # see DEFERRED_BYTES_MAX
        self._deferred_bytes = 0
        self._deferral: asyncio.TimerHandle | None = None
        self.follower_seen_ms = self.backup_ms = 0  # see Status
        self._backups: dict[Replica, BackupProgress] = {}
        self._waiting: list[Replica] = []  # replicas whose full sync has not started yet
        self._syncs: dict[FullSync, asyncio.Task[None]] = {}
        history.on_append = self._feed
        history.bytes_needed = self._bytes_needed
        history.make_room = self.trim

    @property
    def counted(self) -> list[Replica]:
        """The connected replicas, except continuous backup clients, as those cannot be promoted."""
        return [replica for replica in self.all if not replica.request.handshake.is_backup]

    @property
    def follower_count(self) -> int:
        return sum(one.request.handshake.is_backup and one.acknowledges for one in self.all)

    @property
    def follower_offset(self) -> int | None:
        return min((one.offset for one in self._backups.values()), default=None)

    @property
    def online(self) -> list[Replica]:
        return [replica for replica in self.counted if replica.state == "online"]

    @property
    def good_count(self) -> int:
        """Return the number of replicas that count for min-replicas-to-write."""
        return 0 if self._stream.has_gap else sum(map(self._is_good, self.online))

    @property
    def heard_count(self) -> int:
        """Return the number of replicas that keep acknowledging, however far behind they are."""
        lag_max = self._settings["min-replicas-max-lag"]
        heard = (one.acked_offset >= 0 and one.lag_seconds <= lag_max for one in self.online)
        return 0 if self._stream.has_gap else sum(heard)

    def _is_good(self, replica: Replica) -> bool:
        lag_max: int = self._settings["min-replicas-max-lag"]
        if replica.acked_offset < 0:  # no ACK yet, so it is still loading; Redis counts it
            return replica.lag_seconds <= lag_max and not self._settings["sentinel-group"]
        confirmed, is_receiving = self.confirmed_offset(), time.monotonic() - replica.receipt_at < 1
        if confirmed is not None and is_receiving and replica.received >= confirmed:
            return True  # it lacks no write that a client knows of
        return max(replica.lag_seconds, int(self._lag.seconds(replica.acked_offset))) <= lag_max

    @property
    def relays(self) -> list[str]:
        """The relay IDs of the replicas that this primary has heard from recently.

        A replica forwards the clients on its `primary-port` to this primary, and labels each
        forwarded connection with its own relay ID. See router/worker/primary_port/members.py.
        """
        alive = (one for one in self.all if one.silent_seconds < RELAY_SILENCE_SECONDS_MAX)
        return list(filter(None, (one.request.handshake.relay_id for one in alive)))

    @property
    def syncs(self) -> list[FullSync]:
        return list(self._syncs)

    @property
    def backlog_size(self) -> int:
        return int(self._settings["repl-backlog-size"])

    @property
    def sends_snapshot(self) -> bool:
        return any(sync.diskless for sync in self._syncs)

    @property
    def is_busy(self) -> bool:
        """Whether a replica is connected, or a full sync's snapshot is still running."""
        return bool(self.all or self._syncs)

    def drop_all(self) -> None:
        for replica in self.all:
            replica.drop()

    async def abort_syncs(self) -> None:
        """Drop the replicas that are in a full sync, and wait until their snapshots have ended."""
        for replica in self.all:
            if replica.state != "online":
                replica.drop()
        if self._syncs:
            await asyncio.wait(self._syncs.values())

    # Events from connections

    def attach(self, replica: Replica) -> None:
        if self.is_chained and not self.history.resumable:
            replica.send(NO_LINK)
            replica.finish()
            return
        if replica.request.handshake.is_backup:
            self.follower_seen_ms = self.follower_seen_ms or int(time.time() * 1000)
            if replica.request.replid == ANNOUNCE:
                replica.send(b"+OK\r\n")
                replica.finish()
                self._on_change()
                return
        _log.info("Replica %s asks for synchronization", replica.name)
        self.all += (replica,)
        if self.is_chained and self.history.json_rules and replica.request.handshake.json_rules:
            replica.send(b"+OK json-rules=%d\r\n" % self.history.json_rules)
        if self._can_resume(replica):
            self._resume(replica)
        else:
            self.stats.full += 1
            self.stats.partial_err += not (replica.request.replid or "?").startswith("?")
            self._waiting.append(replica)
            if self._delay_seconds([replica]):
                _log.info("Delay next BGSAVE for diskless SYNC")
            self.start_sync()
        self._on_change()

    def detach(self, replica: Replica) -> None:
        if replica not in self.all:
            return
        _log.info("Connection with replica %s lost.", replica.name)
        self.all = tuple(other for other in self.all if other is not replica)
        self._backups.pop(replica, None)
        if replica in self._waiting:
            self._waiting.remove(replica)
        for sync, task in self._syncs.items():
            if not sync.replicas and not task.cancelling() and task.cancel() and sync.diskless:
                _log.warning("Diskless rdb transfer, last replica dropped, killing fork child.")
        self.has_room()
        self._on_change()

    def record_backup(self, follower: Replica, offset: int, time_ms: int) -> None:
        """Record that the backup client `follower` has received the stream up to `offset`.

        `time_ms` is the latest Unix time to which its backup can be restored. It is 0 if unknown,
        and -1 if nothing can be restored.
        """
        if follower not in self.all:
            return
        before, now_ms = self._backups.get(follower), int(time.time() * 1000)
        # After a clock adjustment, `time_ms` can go back or lie in the future. Clamp it to when it
        # was first reported, so that a future time cannot hide a stalled backup.
        seen_ms = before.clamped_ms if before and before.time_ms == time_ms else time_ms
        self._backups[follower] = BackupProgress(offset, time_ms, min(seen_ms, now_ms))
        if known := [one.clamped_ms for one in self._backups.values() if one.time_ms]:
            self.backup_ms = max(0, *known)

    def has_room(self) -> None:
        for sync in self._syncs:
            sync.changed.set()

    # Partial resync

    def _can_resume(self, replica: Replica) -> bool:
        history, replid, offset = self.history, replica.request.replid, replica.request.offset
        backlog = history.backlog
        if replid is None:
            return False
        if replid.startswith("?"):
            _log.info("Full resync requested by replica %s", replica.name)
        elif replid.lower() not in (history.replid, history.replid2):
            _log.info(
                "Partial resynchronization not accepted: Replication ID mismatch (Replica asked "
                "for '%s', my replication IDs are '%s' and '%s')",
                *(replid, history.replid, history.replid2),
            )
        elif replid.lower() != history.replid and offset > history.second_offset:
            _log.info(
                "Partial resynchronization not accepted: Requested offset for second ID was %d, "
                "but I can reply up to %d",
                *(offset, history.second_offset),
            )
        elif backlog is None or not backlog.start <= offset - 1 <= backlog.end:
            _log.info(
                "Unable to partial resync with replica %s for lack of backlog (Replica request "
                "was: %d).",
                *(replica.name, offset),
            )
        else:
            return True
        return False

    def _resume(self, replica: Replica) -> None:
        self.stats.partial_ok += 1
        replica.cursor = replica.request.offset - 1
        if replica.request.handshake.is_backup:
            self._stop_buffering_for_snapshot(replica)
        replid = f" {self.history.replid}" if replica.request.handshake.psync2 else ""
        replica.send(f"+CONTINUE{replid}\r\n".encode())
        _log.info(
            "Partial resynchronization request from %s accepted. Sending %d bytes of backlog "
            "starting from offset %d.",
            *(replica.name, replica.pending_bytes, replica.request.offset),
        )
        replica.put_online(awaits_ack=False)

    def _stop_buffering_for_snapshot(self, follower: Replica) -> None:
        """Stop buffering writes for the connection on which a backup client gets its snapshot.

        A backup client opens a second connection, `follower`, to receive those writes while the
        snapshot is still being sent.
        """
        for first in self.all:
            handshake = first.request.handshake
            is_syncing = first is not follower and first.state != "online"
            if handshake.is_backup and is_syncing and first.cursor == follower.cursor:
                handshake.rdb_only, first.cursor = True, None
                return

    # Full sync

    def start_sync(self) -> None:
        """Start a full sync for the waiting replicas, once repl-diskless-sync-delay allows it.

        Do nothing while the shards are still writing the snapshot for another full sync.
        """
        if not self._waiting or any(
            replica.state == "wait_bgsave" for sync in self._syncs for replica in sync.replicas
        ):
            return
        first = self._waiting[0]
        filtered = first.request.handshake.only_functions
        kind = attrgetter("only_functions", "wants_narrow_listpacks")
        wanted = kind(first.request.handshake)
        group = [one for one in self._waiting if kind(one.request.handshake) == wanted]
        if time.monotonic() - first.connected_at < self._delay_seconds(group):
            return
        self._waiting = [one for one in self._waiting if one not in group]
        record = not self.is_chained and not all(one.request.handshake.rdb_only for one in group)
        sync = FullSync(
            group,
            partial(self._position, record),
            self._hard_limit,
            self.drop_for,
            self._disk,
            self.memory.relieve,
            diskless=filtered or self._is_diskless(group),
        )
        task = self._syncs[sync] = asyncio.ensure_future(sync.run(self._stream, record=record))
        task.add_done_callback(partial(self._sync_ended, sync))

    def _is_diskless(self, group: list[Replica]) -> bool:
        wanted = bool(self._settings["repl-diskless-sync"])
        return wanted and all(replica.request.handshake.eof for replica in group)

    def _delay_seconds(self, group: list[Replica]) -> int:
        is_complete = 0 < self._settings["repl-diskless-sync-max-replicas"] <= len(group)
        if is_complete or not self._is_diskless(group):
            return 0
        return int(self._settings["repl-diskless-sync-delay"])

    async def _position(self, record: bool) -> Position:
        await self._settle()
        history = self.history
        if record and not history.resumable and self._stream.running:
            history.begin()
            _log.info(
                "Replication backlog created, my new replication IDs are '%s' and '%s'",
                *(history.replid, history.replid2),
            )
        return history.position

    def _sync_ended(self, sync: FullSync, task: asyncio.Task[None]) -> None:
        del self._syncs[sync]
        sync.close()
        if not task.cancelled() and task.exception() is not None:
            _log.error("The full sync failed", exc_info=task.exception())
            for replica in sync.replicas:
                replica.drop()
        self._on_change()

    # The stream

    def _feed(self, data: bytes) -> None:
        receivers = self.all
        if self.fastest is not None and len(receivers) > 1:
            self._deferred_bytes += len(data)
            if self._deferred_bytes > DEFERRED_BYTES_MAX:
                self._deferred_bytes = 0
            else:
                receivers = (self.fastest,)
                self._deferral = self._deferral or asyncio.get_running_loop().call_later(
                    DEFER_SECONDS, self.send_deferred
                )
        for replica in receivers:
            if not replica.feed(data):
                self._enforce_limit(replica)
        self._untrimmed_bytes += len(data)
        if self._untrimmed_bytes >= BLOCK_BYTES:
            self._unreported_bytes += self._untrimmed_bytes
            self.trim()
            if self._unreported_bytes >= STEP_BYTES:
                self._unreported_bytes = 0
                self.memory.relieve()

    def send_deferred(self) -> None:
        if self._deferral is not None:
            self._deferral.cancel()
            self._deferral, self._deferred_bytes = None, 0
            for replica in self.all:
                if replica.pending_bytes and not replica.feed(b""):
                    self._enforce_limit(replica)

    def _bytes_needed(self, length: int) -> int:
        return length if self.all else min(length, int(self._settings["repl-backlog-size"]))

    def trim(self, upcoming: int = 0) -> None:
        """Trim the backlog to repl-backlog-size, but keep the bytes that a replica still needs.

        `upcoming` bytes count as if they had been appended.
        """
        backlog, self._untrimmed_bytes = self.history.backlog, 0
        if backlog is not None:
            needed = backlog.end + upcoming - self._settings["repl-backlog-size"]
            for replica in self.all:
                if replica.cursor is not None and replica.cursor < needed:
                    needed = replica.cursor
            backlog.trim(needed)

    def _hard_limit(self) -> int:
        """Return the replicas' hard output limit, raised to the backlog size; 0 for no limit.

        A lower limit would drop a replica right after a partial resync.
        """
        hard = self._settings["client-output-buffer-limit"][REPLICA_CLASS][0]
        return int(hard and max(hard, self._settings["repl-backlog-size"]))

    def _limited_bytes(self, replica: Replica) -> int:
        """Return a replica's unsent bytes, except those that flow control already limits."""
        confirmed = self.confirmed_offset()
        return replica.pending_bytes - (0 if confirmed is None else self.history.offset - confirmed)

    def _enforce_limit(self, replica: Replica) -> None:
        _, soft, seconds = self._settings["client-output-buffer-limit"][REPLICA_CLASS]
        pending, now = self._limited_bytes(replica), time.monotonic()
        replica.over_soft_since = (replica.over_soft_since or now) if 0 < soft <= pending else None
        if 0 < self._hard_limit() <= pending or now - (replica.over_soft_since or now) > seconds:
            self.drop_for("", replica)

    def drop_for(self, shortage: str, replica: Replica) -> None:
        """Drop a replica for its output. `shortage` is the reason, unless that is its limit."""
        if shortage:
            _log.warning("Replica %s: %s", replica.name, shortage)
        _log.warning(
            "Client %s scheduled to be closed ASAP for overcoming of output buffer limits.",
            replica.request.description,
        )
        self.stats.limit_disconnections += 1
        replica.drop()

    def every_second(self) -> None:
        """Drop replicas that have timed out or exceed their output buffer limit.

        Also send a keepalive newline to the replicas that are waiting for a snapshot.
        """
        now, timeout = time.monotonic(), self._settings["repl-timeout"]
        self.memory.every_second()
        for replica in self.all:
            replica.report_activity(now - 1)
            self._enforce_limit(replica)
        for replica in self.all:
            if replica.state == "online":
                if replica.acknowledges and replica.lag_seconds > timeout:
                    _log.warning(
                        "Disconnecting timedout replica (streaming sync): %s", replica.name
                    )
                    replica.drop()
            elif not replica.receives_rdb:
                replica.send(b"\n")
            elif replica.stalled_seconds(now) > timeout:
                _log.warning("Disconnecting timedout replica (full sync): %s", replica.name)
                replica.drop()
