"""The backup follower: copies a server's snapshots and replication stream to a store.

Each job has a thread, and retries on its own: the audit, the stream, time marks, later snapshots,
two upload queues, and compaction with retention. All durable state is in the store and the spool.
"""

from __future__ import annotations

import contextlib
import logging
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from replication.status import SILENT_REPLICA
from shardctl.archive import admission, index
from shardctl.archive.audit import AuditedStore, last_restorable
from shardctl.archive.catalog import Catalog
from shardctl.archive.compaction import Compactor
from shardctl.archive.link import POLL_SECONDS, REFUSALS, Link, read_position
from shardctl.archive.objects import (
    GROUP,
    MARK_SECONDS_MAX,
    Branch,
    Ended,
    Entry,
    Mark,
    Segment,
    format_time,
    parse,
    put_text,
    snapshot_stem,
)
from shardctl.archive.retention import prune
from shardctl.archive.retention_setting import RetentionSetting
from shardctl.archive.segmenter import Segmenter
from shardctl.archive.spool import SNAPSHOT_SHARE, Spool, SpoolFull
from shardctl.archive.stores import PARTIAL, S3, ArchiveError, Store, StoreError
from shardctl.common.client import Client, ProtocolError, ServerError, Target
from shardctl.common.replication import replication_from

RETRY_SECONDS: Final = 0.5
ACK_SECONDS: Final = 0.5
SLOW_RETRY_SECONDS: Final = 60.0
SYNC_BACKOFF_SECONDS_MAX: Final = 300.0
PRUNE_SECONDS: Final = 3600.0
FALLBACK_SECONDS: Final = 30.0
"""How long to follow a fallback replica before retrying the given address."""
STALL_SECONDS_MAX: Final = 60.0
"""How long a server that still answers may send nothing, as it may during one huge write."""
STOP_SECONDS_MAX: Final = 10.0
PENDING_MARKS_MAX: Final = 86_400
MARK_PHASE_MS: Final = 950
"""Marks are taken just before each whole second of the server's clock."""
AUDIT_SECONDS: Final = 10.0
AUDIT_PAUSE_FACTOR: Final = 20
"""Listings take at most this fraction of the time."""
DRAIN_SECONDS_MAX: Final = 3.0
"""How long a stopping follower keeps reading the writes made before the stop request."""
NOTHING_STORED: Final = -1
GETACK_END: Final = b"GETACK\r\n$1\r\n*\r\n"

_log = logging.getLogger("shardctl.backup")


@dataclass(frozen=True, slots=True)
class Options:
    retention: float | None  # seconds; None keeps the destination's
    snapshot_every: float  # seconds
    spool: Path | None
    spool_size: int
    group: str


class Follower:
    def __init__(self, target: Target, store: Store, options: Options) -> None:
        self.stopping = threading.Event()
        self._target, self._store, self._options = target, AuditedStore(store), options
        self._spool = Spool(options.spool, str(store), options.spool_size)
        self._lock = threading.Lock()  # for both catalogs
        self._stored = Catalog()
        self._received = Catalog((*self._spool.snapshots, *self._spool.stream))  # and stored
        self._uploaded: list[Entry] = []  # since the last audit began
        self._stored_ms = 0  # time of the latest restorable state; 0 if unknown
        self._listed: set[str] = set()
        self._stored_mark: Mark | None = None
        self._audited_until = 0.0  # when the last audit stops counting as proof
        self._is_compaction_due = False
        self._retention = RetentionSetting(options.retention)
        self._compactor = Compactor(self._store, self._spool.path, self._retention.seconds / 4)
        self._prune_at = 0.0
        self._repair_at = self._repair_seconds = 0.0  # backoff for snapshots that replace lost ones
        self._group = ""  # the admitted server's group
        self._replid = ""  # the last stream's replication ID
        self._is_store_down = False
        self._is_vanished = False  # perhaps an unmounted volume, so nothing is uploaded
        self._groups: set[str] | None = None  # None until the store has been listed
        self._listing_tried = threading.Event()
        self._is_provisional = False  # the stream began before the store was listed
        self._source: Target | None = None  # the server that has last been admitted
        self._replicas: list[Target] = []
        self._marks: deque[Mark] = deque()
        self._observed = 0.0, Mark(0, "", 0)  # the last mark, and when it was requested
        self._answered = 0.0  # when the server last replied to INFO
        self._streaming = ""  # the replication ID
        self._backoff_seconds = 0.0  # nonzero from the start of a full sync until any succeeds
        self._failure: Exception | None = None

    @property
    def has_spooled(self) -> bool:
        return len(self._spool) > 0

    def run(self) -> None:
        """Return after `stopping` is set. Raises ArchiveError if the server or store refuses."""
        stopping, done, spool = self.stopping, threading.Event(), self._spool
        every = self._options.snapshot_every
        stream = self._spawn("Replication", self._follow, RETRY_SECONDS, stopping)
        threads = [
            self._spawn("Checking the store", self._check_store, RETRY_SECONDS, stopping),
            self._spawn("Reading the time", self._take_marks, POLL_SECONDS, stopping),
            self._spawn("Snapshot", self._snapshot_if_due, min(every, 1), stopping),
            self._spawn("Maintenance", self._maintain, min(every, 1), stopping),
            self._spawn("Reporting a store failure", self._announce, 1, stopping),
            self._spawn("Upload", lambda: self._upload(spool.stream), POLL_SECONDS, done),
            self._spawn("Upload", lambda: self._upload(spool.snapshots), POLL_SECONDS, done),
        ]
        with contextlib.suppress(KeyboardInterrupt):
            stopping.wait()
        stopping.set()
        deadline = time.monotonic() + STOP_SECONDS_MAX
        stream.join(STOP_SECONDS_MAX)
        while len(spool) and self._groups and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        done.set()
        for thread in threads:
            thread.join(max(deadline - time.monotonic(), 0))
        if len(spool):
            _log.warning("%d objects stay in %s until the next start", len(spool), spool.path)
        spool.close()
        if self._failure is not None:
            raise self._failure

    def _spawn(
        self, name: str, job: Callable[[], None], pause_seconds: float, until: threading.Event
    ) -> threading.Thread:
        def repeat() -> None:
            reported, reported_at = "", 0.0
            while not until.is_set():
                pause = pause_seconds
                try:
                    job()
                except (OSError, ProtocolError, ServerError, StoreError) as error:
                    pause = max(pause, RETRY_SECONDS)
                    if isinstance(error, ServerError) and str(error).startswith(REFUSALS):
                        return self._fail(ArchiveError(f"{self._target} refused: {error}"))
                    if str(error) != reported or time.time() > reported_at + SLOW_RETRY_SECONDS:
                        reported, reported_at = str(error), time.time()
                        _log.warning("%s failed, retrying: %s", name, error)
                except Exception as error:
                    return self._fail(error)
                until.wait(pause)

        thread = threading.Thread(target=repeat, name=name, daemon=True)
        thread.start()
        return thread

    def _fail(self, error: Exception) -> None:
        self._failure = self._failure or error
        self.stopping.set()

    # The stream

    def _follow(self) -> None:
        self._listing_tried.wait()
        if self.stopping.wait(self._backoff_seconds):
            return
        self._is_provisional = partial = self._groups is None
        if partial and not len(self._spool):
            return
        source, now, info = self._meet()
        with self._lock:
            catalog = self._received.copy()
        records: list[Branch | Ended] = [*_new_branches(catalog, info, partial)]
        backlog_start = int(info["repl_backlog_first_byte_offset"]) - 1
        replid = now.replid
        offset = catalog.resume_offset(replid, backlog_start, partial=partial)
        if offset is None and (last := catalog.latest) and info["repl_backlog_active"] == "0":
            # A server that is starting shows a temporary ID, and may yet resume our history.
            replid, offset = last.replid, catalog.reach(last.replid, last.offset)
        try:
            with contextlib.closing(Link(source)) as link:
                position = link.sync(replid, offset)
                if position is None and link.replid != now.replid:
                    _, now, info = self._meet()  # the open link keeps the backlog for us
                    if link.replid != now.replid:
                        raise ConnectionError("the primary has changed")
                    records += _new_branches(catalog, info, partial)
                for record in records + catalog.overtaken(now):
                    self._record(record)
                if position:
                    self._full_sync(link, position._replace(time_ms=now.time_ms))
                else:
                    self._claim()
                    self._backoff_seconds = 0
                    self._stream(link, now._replace(offset=offset or 0))
        except SpoolFull as error:
            if not len(self._spool):
                if error.errno:  # another process may free space, and a restart resets the backoff
                    raise
                raise ArchiveError(f"{error}, although nothing awaits upload") from None
            _log.warning("Disconnected until the uploads catch up: %s", error)
            while len(self._spool) and not self.stopping.wait(POLL_SECONDS):
                pass

    def _meet(self) -> tuple[Target, Mark, dict[str, str]]:
        """Find a server and admit it."""
        with self._connect() as client:
            asked = time.monotonic()
            now, info = read_position(client)
            self._group = self._admit(client, info)
        self._source, self._observed = client.target, (asked, now)
        return client.target, now, info

    def _record(self, record: Branch | Ended) -> None:
        self._claim()
        with self._lock:
            self._spool.write_record(record)
            self._received.add(record)

    # The store

    def _check_store(self) -> None:
        if self._groups is None:
            try:
                self._groups = self.load_catalog()
            finally:
                self._listing_tried.set()
        elif self._replid and self._groups:
            self.stopping.wait(self._audit())

    def load_catalog(self) -> set[str]:
        """Load the catalog from the store, and return the store's groups."""
        names = list(self._store.names())
        groups, spool = {name for name in names if name.startswith(GROUP)}, self._spool
        if spool.group and not groups:
            raise StoreError(
                f"{self._store} lacks the backup that the spool {spool.path} continues. Mount its "
                "volume. To start a new backup instead, stop the follower and move the spool away"
            )
        if spool.group and spool.group not in groups:
            raise ArchiveError(
                f"{self._store} holds the backup of another group than the spool {spool.path}. "
                "Move the spool away, or choose another destination"
            )
        if not groups:  # before the server saves a snapshot for nothing
            put_text(self._store, probe := f"{PARTIAL}{os.urandom(8).hex()}", "probe", spool.path)
            with contextlib.suppress(StoreError):
                self._store.delete(probe)
        self._listed = set(names)
        self._retention.read(names)
        entries = [*parse(names), *index.pack_summary(self._store)]
        with self._lock:
            for entry in entries:
                self._stored.add(entry)
                self._received.add(entry)
            self._advance()
        return groups

    def _audit(self) -> float:
        """Replace both catalogs by what the store really holds. Returns the next pause."""
        began, replid, spool = time.monotonic(), self._replid, self._spool
        with self._lock:
            self._uploaded = []
        try:
            listing = self._store.listing()
            pause = max(AUDIT_SECONDS, AUDIT_PAUSE_FACTOR * (time.monotonic() - began))
            catalog = Catalog(entries := self._store.usable(listing, replid))
            if _has_hole(catalog, replid):  # a listing may miss a concurrent merge
                listing |= self._store.listing()
                catalog = Catalog(entries := self._store.usable(listing, replid))
        except StoreError:
            self._audited_until = 0
            raise
        has_group = any(name.startswith(GROUP) for name in listing)
        is_volume = not str(self._store).startswith(S3)
        self._is_vanished = is_volume and not has_group and self._listed.isdisjoint(listing)
        if not has_group and not self._is_vanished:  # a lifecycle rule takes the oldest object
            put_text(self._store, admission.group_object(self._group), self._group, spool.path)
        with self._lock:
            for entry in self._uploaded:
                catalog.add(entry)
            if self._is_vanished or _has_hole(catalog, replid):
                mark = last_restorable(catalog, entries + self._uploaded, replid)
                self._stored_ms = NOTHING_STORED if mark is None else mark.time_ms
            if not self._is_vanished:
                self._stored, self._listed = catalog, set(listing)
                self._received = catalog.copy(*spool.snapshots.copy(), *spool.stream.copy())
                self._advance()
        if self._is_vanished:
            self._audited_until = 0
            raise StoreError(
                f"the backup has vanished from {self._store}. Mount its volume. To start a new "
                f"backup instead, stop the follower and move the spool {spool.path} away"
            )
        self._audited_until = time.monotonic() + pause + SLOW_RETRY_SECONDS
        self._is_compaction_due = self._compactor.is_due(listing)
        return pause

    def _announce(self) -> None:
        """Announce this follower, so the server can report a store that has never worked."""
        self._listing_tried.wait()
        if self._streaming or self._groups is not None:
            return
        with self._connect() as client:
            _, info = read_position(client)
        if info["role"] == "master" and "backup_age_seconds" not in info:
            with contextlib.closing(Link(client.target)) as link:
                link.announce()

    # Admission

    def _connect(self) -> Client:
        """Connect to the server or, while it is unreachable, to one of its replicas.

        A replica passes on the stream of the server's successor.
        """
        try:
            return Client(self._target)
        except OSError:
            for replica in self._replicas:
                with contextlib.suppress(OSError, ServerError, ProtocolError):
                    with Client(replica) as client:
                        _, info = read_position(client)
                    if self._is_related(info) and info.get("master_link_status") != "down":
                        return Client(replica)
            raise

    def _is_related(self, info: dict[str, str]) -> bool:
        with self._lock:
            return any(map(self._received.knows, (info["master_replid"], info["master_replid2"])))

    def _admit(self, client: Client, info: dict[str, str]) -> str:
        """Check that the server belongs to this backup, and return its group.

        Under a new group name, it must share or have taken over our history.
        """
        group = self._options.group or admission.default_group(client, self._target)
        name, groups = admission.group_object(group), self._groups
        if groups is None:  # the store has admitted what the spool holds
            with self._lock:
                if name == self._spool.group or self._received.knows(info["master_replid"]):
                    return group
            raise StoreError(f"{self._store} is needed to check the group of {client.target}")
        if name in groups:
            self._spool.set_group(name)
            return group
        with self._lock:
            catalog = self._received.copy()
        if groups and not admission.shares_history(client, info, catalog):
            if not admission.was_promoted(client, info, catalog):
                raise admission.refusal(self._store, groups)
            while len(self._spool) and not self.stopping.wait(POLL_SECONDS):
                pass  # our own uploads must not look like a running primary
            if admission.has_outlived(self._store, _branch_of(info), self.stopping):
                raise admission.refusal(self._store, groups, ", whose primary has kept running")
        return group

    def _claim(self) -> None:
        """Record the group once there is data to store, so that a refusal leaves no trace."""
        group, known = self._group, self._groups
        name = admission.group_object(group)
        if known is None or self._is_provisional or name in known:
            return

        def rivals() -> set[str]:
            return set() if known else set(self._store.names(GROUP)) - {name}

        if not (others := rivals()):
            put_text(self._store, name, group, self._spool.path)
            if others := rivals():  # two datasets at once; both may back off
                self._store.delete(name)
        if others:
            self._groups = None  # start over, with what the other follower has stored
            raise StoreError(f"another follower has just claimed {self._store}")
        self._groups = known | {name}
        self._spool.set_group(name)

    # Receiving

    def _full_sync(self, first: Link, start: Mark) -> None:
        """Read the stream on a second link meanwhile, or a busy server would have to buffer it."""
        self._backoff_seconds = min(2 * self._backoff_seconds or 1, SYNC_BACKOFF_SECONDS_MAX)
        with self._lock:
            last, lineage = self._received.latest, self._received.lineage(start.replid)
        if last is not None and last.replid not in lineage:
            _log.warning(
                "Gap after %s: the server has started a new history, as after a crash or a "
                "restore. Taking a new snapshot",
                format_time(last.second),
            )
        elif last is not None:
            _log.warning(
                "Gap after %s: the server's backlog no longer has the writes since then. Taking "
                "a new snapshot. If this recurs, raise repl-backlog-size",
                format_time(last.second),
            )
        with contextlib.closing(Link(first.target)) as link, ThreadPoolExecutor(1) as pool:
            if link.sync(start.replid, start.offset) or link.replid != start.replid:
                raise ConnectionError("the server no longer has the writes after the snapshot")
            try:
                self._stream(link, start, pool.submit(self._write_snapshot, first, start))
            finally:
                first.interrupt()

    def _stream(self, link: Link, start: Mark, snapshot: Future[None] | None = None) -> None:
        """Segments stay staged until the `snapshot` that they depend on is complete."""
        _log.info("Following %s from offset %d of %s", link.target, start.offset, start.replid)
        staged: deque[Entry] = deque()
        segmenter = Segmenter(start, lambda *segment: staged.append(self._spool.stage(*segment)))

        def commit() -> bool:
            if snapshot is not None and (not snapshot.done() or snapshot.exception()):
                return False
            while staged:
                self._commit(staged.popleft())
            return True

        with self._lock:
            lineage = self._received.lineage(start.replid)
        began = progressed = time.monotonic()
        acked, received = 0.0, began
        self._replid, stop = start.replid, None
        try:
            while True:
                now, (asked, mark) = time.monotonic(), self._observed
                if self.stopping.is_set():
                    stop = stop or (now + DRAIN_SECONDS_MAX, self._last_offset(link, lineage))
                    if now > stop[0] or segmenter.offset >= stop[1]:
                        return
                if now - acked >= ACK_SECONDS:
                    self._extend_while_idle(segmenter)
                    with contextlib.suppress(ConnectionError):  # read what has arrived first
                        link.acknowledge(segmenter.offset, self._stored_ms)
                    acked = now
                if data := link.poll(POLL_SECONDS):
                    segmenter.feed(data)
                    progressed = received = time.monotonic()
                    if data.endswith(GETACK_END):  # the server may be waiting to shut down
                        acked = min(acked, now - ACK_SECONDS + POLL_SECONDS / 2)
                elif mark.offset <= segmenter.offset:
                    progressed = max(progressed, asked)
                if asked > began and mark.replid not in lineage:
                    raise ConnectionError("the primary has changed")
                segmenter.take_marks(self._marks, lineage)
                if has_stalled(now - progressed, now - self._answered, link.target.timeout_seconds):
                    raise TimeoutError("the stream has stalled")
                if commit():
                    self._streaming = start.replid
                    if link.target != self._target and now - began > FALLBACK_SECONDS:
                        return
                    if self._is_provisional and self._groups is not None:
                        return  # check the group and the position against the store
                elif snapshot is not None and snapshot.done():
                    snapshot.result()  # raises its error
        finally:
            self._streaming = ""
            try:
                segmenter.take_marks(self._marks, lineage)
                asked, mark = self._observed
                time_ms = mark.time_ms + int((received - asked) * 1000)
                is_behind = mark.replid in lineage and mark.offset > segmenter.offset
                segmenter.finish(None if is_behind else time_ms)
            finally:
                commit()
                for entry in staged:
                    self._spool.discard(entry)

    def _last_offset(self, link: Link, lineage: dict[str, int]) -> int:
        target = replace(link.target, timeout_seconds=DRAIN_SECONDS_MAX)
        with contextlib.suppress(OSError, ServerError, ProtocolError), Client(target) as client:
            if (mark := read_position(client)[0]).replid in lineage:
                return mark.offset
        return 0

    def _extend_while_idle(self, segmenter: Segmenter) -> None:
        """Extend the stored state's time while there are no writes, since it is still current."""
        if (time_ms := segmenter.idle_until_ms) is None or self._spool.stream:
            return
        with self._lock:
            tip, bases = self._stored.tip(segmenter.replid), self._stored.bases(segmenter.replid)
            is_stored = self._stored.covers(Mark(0, segmenter.replid, segmenter.start))
            if is_stored and time.monotonic() < self._audited_until:
                self._stored_ms = time_ms
        if tip and bases and tip.offset < bases[0].offset:
            segmenter.flush()  # a snapshot is useless without a later mark

    def _commit(self, entry: Entry) -> None:
        self._spool.commit(entry)
        with self._lock:
            self._received.add(entry)

    def _write_snapshot(self, link: Link, at: Mark) -> None:
        _log.info("Receiving a snapshot at offset %d", at.offset)
        stem = snapshot_stem(at.replid, at.offset, at.time_ms)
        entry = self._spool.stage(stem, link.snapshot(), SNAPSHOT_SHARE)
        link.interrupt()  # the server may still count it as a second follower
        try:
            self._claim()
        except BaseException:
            self._spool.discard(entry)
            raise
        self._commit(entry)
        self._backoff_seconds = 0
        _log.info("Received the snapshot")

    # The other jobs

    def _take_marks(self) -> None:
        if (source := self._source) is None:
            return
        with Client(source) as client:
            while source == self._source and not self.stopping.is_set():
                asked = time.monotonic()
                mark, info = read_position(client)
                self._answered = time.monotonic()
                replicas = replication_from(info).replicas
                if replicas and source == self._target:
                    self._replicas = [
                        replace(source, host=one.host, port=one.port, path="") for one in replicas
                    ]
                if has_current_offset(info):
                    self._observed = asked, mark
                    if len(self._marks) < PENDING_MARKS_MAX:
                        self._marks.append(mark)
                self.stopping.wait((1000 - (mark.time_ms - MARK_PHASE_MS) % 1000) / 1000)
                if self._streaming not in ("", mark.replid):
                    return  # a load balancer may have left this connection on an old primary

    def _snapshot_if_due(self) -> None:
        (_, now), every = self._observed, self._options.snapshot_every
        if self._source is None or self._streaming != now.replid or self._spool.snapshots:
            return
        with self._lock:
            bases = self._received.bases(now.replid)
            is_broken = _has_hole(self._received, now.replid)
        if is_broken:
            if self._is_provisional or time.monotonic() < self._repair_at:
                return
            _log.warning("%s has lost objects that the latest state needs", self._store)
            self._repair_seconds = min(2 * self._repair_seconds or AUDIT_SECONDS, every)
            self._repair_at = time.monotonic() + self._repair_seconds
        elif abs(now.time_ms - bases[0].time_ms) < every * 1000:  # the clock may have stepped back
            return
        else:
            self._repair_seconds = 0
        try:
            with contextlib.closing(Link(self._source)) as link:
                if (at := link.sync("?", None, rdb_only=True)) and at.replid == now.replid:
                    self._write_snapshot(link, at._replace(time_ms=now.time_ms))
        except OSError as error:  # each attempt costs the server a save
            _log.warning("Snapshot failed, retrying later: %s", error)
            self.stopping.wait(every / 10)

    def _upload(self, queue: deque[Entry]) -> None:
        """Upload spooled objects, which needs no server.

        A store without a group may be an unmounted volume, so uploads wait.
        """
        while queue and self._groups and not (self._is_vanished or self._awaits_snapshot(queue[0])):
            path = self._spool.path / queue[0].name
            if not path.exists():
                raise ArchiveError(f"{path} was deleted before its upload")
            self._put(path)
            with self._lock:
                entry, before = queue[0], self._stored.latest
                self._stored.add(entry)
                if self._replid:
                    self._uploaded.append(entry)
                self._advance()
            self._spool.release(queue)
            for mark, last in getattr(entry, "spans", ()):
                if before is not None and mark.second - before.second > MARK_SECONDS_MAX:
                    times = format_time(before.second), format_time(mark.second)
                    _log.warning("Gap: no time between %s and %s can be restored", *times)
                before = last

    def _put(self, path: Path) -> None:
        try:
            self._store.put(path.name, path)
        except (OSError, StoreError):
            self._is_store_down = True
            raise
        if self._is_store_down:
            self._is_store_down = False
            _log.info("Uploads have resumed")

    def _awaits_snapshot(self, entry: Entry) -> bool:
        """Return whether a segment must wait for its snapshot's upload.

        To a reader, a segment that arrives before its only snapshot means a lost object.
        """
        if not (isinstance(entry, Segment) and self._spool.snapshots):
            return False
        start = Mark(0, entry.replid, entry.start)
        with self._lock:
            return not self._stored.covers(start) and self._received.covers(start)

    def _advance(self) -> None:
        mark = self._stored.tip(self._replid) or self._stored.latest
        if mark is not None and self._stored.covers(mark):
            if mark != self._stored_mark or self._stored_ms < mark.time_ms:
                self._stored_ms = mark.time_ms  # otherwise idle time may have extended it
            self._stored_mark = mark

    def _maintain(self) -> None:
        """Prune and compact the store. Only a follower that the server has accepted may delete."""
        _, now = self._observed
        if self._streaming != now.replid or time.monotonic() > self._audited_until:
            return
        if time.monotonic() >= self._prune_at:  # first: compaction fails in a store that is full
            try:
                self._retention.sync(self._store, self._spool.path)
                prune(self._store, now, self._retention.seconds, self._spool.path)
                pause = PRUNE_SECONDS
            except (OSError, StoreError) as error:
                _log.warning("Retention failed, retrying later: %s", error)
                pause = SLOW_RETRY_SECONDS
            self._prune_at = time.monotonic() + min(self._retention.seconds / 4, pause)
        if self._is_compaction_due:
            try:
                self._compactor.period_seconds = self._retention.seconds / 4
                self._compactor.run()
                self._is_compaction_due = False
            except (OSError, StoreError) as error:
                _log.warning("Compaction failed, retrying later: %s", error)
                self.stopping.wait(min(self._retention.seconds / 4, SLOW_RETRY_SECONDS))


def _branch_of(info: dict[str, str]) -> Branch:
    offset = int(info["second_repl_offset"]) - 1
    return Branch(offset, info["master_replid"], info["master_replid2"])


def _new_branches(catalog: Catalog, info: dict[str, str], partial: bool) -> list[Branch]:
    """The server's branch, if it continues a known history. It is added to the catalog."""
    branch = _branch_of(info)
    is_new = branch.offset >= 0 and branch.replid not in catalog.branches
    if not is_new or not (partial or catalog.knows(branch.parent)):
        return []
    catalog.add(branch)
    return [branch]


def _has_hole(catalog: Catalog, replid: str) -> bool:
    """Whether the end of a history lacks its snapshot, or part of the stream since."""
    tip, bases = catalog.tip(replid), catalog.bases(replid)
    return not bases or (tip is not None and catalog.reach(replid, bases[0].offset) < tip.offset)


def has_stalled(idle_seconds: float, unanswered_seconds: float, timeout_seconds: float) -> bool:
    """Leaving a server that is only slow can overrun its backlog, and cost a new snapshot."""
    is_gone = min(idle_seconds, unanswered_seconds) > timeout_seconds + MARK_SECONDS_MAX
    return is_gone or idle_seconds > max(STALL_SECONDS_MAX, timeout_seconds)


def has_current_offset(info: dict[str, str]) -> bool:
    """Whether the offset in this INFO includes the latest writes, and can serve as a mark."""
    if "stalled_reason" in info and not info["stalled_reason"].endswith(SILENT_REPLICA):
        return False
    return info["repl_backlog_active"] == "1" and "master_link_down_since_seconds" not in info
