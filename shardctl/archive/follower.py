"""The backup follower: copies a server's snapshots and replication stream to a store.

Each job has a thread, and retries on its own: the listing, the stream, time marks, later snapshots,
two upload queues and retention. All durable state is in the names of stored and spooled objects.
"""

from __future__ import annotations

import contextlib
import logging
import os
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import xxhash

from replication.status import SILENT_REPLICA
from shardctl.archive.catalog import Catalog
from shardctl.archive.link import POLL_SECONDS, Link, read_mark
from shardctl.archive.objects import (
    GROUP,
    Branch,
    Entry,
    Mark,
    Segment,
    format_time,
    parse,
    snapshot_stem,
)
from shardctl.archive.reader import MARK_SECONDS_MAX
from shardctl.archive.retention import prune
from shardctl.archive.segmenter import Segmenter
from shardctl.archive.spool import SNAPSHOT_SHARE, Spool, SpoolFull
from shardctl.archive.stores import PARTIAL, ArchiveError, Store, StoreError
from shardctl.common.client import Client, ProtocolError, ServerError, Target
from shardctl.common.replication import replication_from

RETRY_SECONDS: Final = 0.5
ACK_SECONDS: Final = 0.5
SLOW_RETRY_SECONDS: Final = 60.0
SYNC_BACKOFF_SECONDS_MAX: Final = 300.0
PRUNE_SECONDS: Final = 3600.0
FALLBACK_SECONDS: Final = 30.0
"""How long a replica stands in before the given address is tried again."""
STALL_SECONDS_MAX: Final = 60.0
"""How long a server that still answers may send nothing, as it may during one huge write."""
STOP_SECONDS_MAX: Final = 10.0
PENDING_MARKS_MAX: Final = 86_400
MARK_PHASE_MS: Final = 950
"""Marks are taken just before each whole second of the server's clock."""
REFUSALS: Final = ("NOAUTH", "WRONGPASS", "NOPERM", "DENIED", "ERR AUTH", "ERR unknown", "ERR Repl")

_log = logging.getLogger("shardctl.backup")


@dataclass(frozen=True, slots=True)
class Options:
    retention: float  # seconds
    snapshot_every: float  # seconds
    spool: Path | None
    spool_size: int
    group: str


class Follower:
    def __init__(self, target: Target, store: Store, options: Options) -> None:
        self.stopping = threading.Event()
        self._target, self._store, self._options = target, store, options
        self._spool = Spool(options.spool, str(store), options.spool_size)
        self._lock = threading.Lock()  # for both catalogs
        self._stored = Catalog()
        self._received = Catalog((*self._spool.snapshots, *self._spool.stream))  # and stored
        self._stored_ms = 0
        self._is_store_down = False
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
            self._spawn("Listing the store", self._list_store, RETRY_SECONDS, stopping),
            self._spawn("Reading the time", self._take_marks, POLL_SECONDS, stopping),
            self._spawn("Snapshot", self._snapshot_if_due, min(every, 1), stopping),
            self._spawn("Retention", self._prune, min(every, SLOW_RETRY_SECONDS), stopping),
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
        with self._connect() as client:
            now, info = read_mark(client)
            self._admit(client, info)
        source = self._source = client.target
        branch = Branch(int(info["second_repl_offset"]) - 1, now.replid, info["master_replid2"])
        with self._lock:
            if branch.offset >= 0 and now.replid not in self._received.branches:
                self._spool.write_branch(branch)
                self._received.add(branch)
            backlog_start = int(info["repl_backlog_first_byte_offset"]) - 1
            offset = self._received.resume_offset(now.replid, backlog_start, partial=partial)
        try:
            with contextlib.closing(Link(source)) as link:
                if position := link.sync(now.replid, offset):
                    self._full_sync(link, position._replace(time_ms=now.time_ms))
                else:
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

    def _list_store(self) -> None:
        try:
            if self._groups is None:
                self._groups = self._load_catalog()
        finally:
            self._listing_tried.set()

    def _load_catalog(self) -> set[str]:
        """Returns the store's groups."""
        groups, spool = set(self._store.names(GROUP)), self._spool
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
        for entry in parse(self._store.names()):
            with self._lock:
                self._stored.add(entry)
                self._received.add(entry)
        self._advance()
        return groups

    def _connect(self) -> Client:
        """While the server is unreachable, one of its replicas passes on the successor's stream."""
        try:
            return Client(self._target)
        except OSError:
            for replica in self._replicas:
                with contextlib.suppress(OSError, ServerError, ProtocolError):
                    with Client(replica) as client:
                        _, info = read_mark(client)
                    if self._is_related(info) and info.get("master_link_status") != "down":
                        return Client(replica)
            raise

    def _is_related(self, info: dict[str, str]) -> bool:
        with self._lock:
            return any(map(self._received.knows, (info["master_replid"], info["master_replid2"])))

    def _admit(self, client: Client, info: dict[str, str]) -> None:
        """Refuse to mix two datasets, where the retention of one would delete the other."""
        group = self._options.group or _default_group(client, self._target)
        name = GROUP + xxhash.xxh3_64_hexdigest(os.fsencode(group))
        if self._groups is None:  # the store has admitted what the spool holds
            if name == self._spool.group or self._is_related(info):
                return
            raise StoreError(f"{self._store} is needed to check the group of {client.target}")
        if name in self._groups:
            self._spool.set_group(name)
            return
        if self._groups and not self._is_related(info):
            other = b"".join(self._store.read(min(self._groups))).decode(errors="replace")
            raise ArchiveError(
                f"{self._store} holds the backup of another group. Choose another destination, "
                f"or pass --group '{other}' if this is the same dataset"
            )
        file = self._spool.path / f"{PARTIAL}{name}"
        file.write_bytes(os.fsencode(group))
        self._store.put(name, file)
        file.unlink()
        self._groups.add(name)
        self._spool.set_group(name)

    def _full_sync(self, first: Link, start: Mark) -> None:
        """Read the stream on a second link meanwhile, or a busy server would have to buffer it."""
        self._backoff_seconds = min(2 * self._backoff_seconds or 1, SYNC_BACKOFF_SECONDS_MAX)
        with self._lock:
            last = self._received.latest
        if last is not None:
            _log.warning(
                "Gap after %s: the server's backlog no longer has the writes since then. Taking "
                "a new snapshot. If this recurs, raise repl-backlog-size",
                format_time(last.second),
            )
        with contextlib.closing(Link(first.target)) as link, ThreadPoolExecutor(1) as pool:
            if link.sync(start.replid, start.offset):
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
        acked = 0.0
        try:
            while not self.stopping.is_set():
                now, (asked, mark) = time.monotonic(), self._observed
                if now - acked >= ACK_SECONDS:
                    link.acknowledge(segmenter.offset, self._stored_ms)
                    acked = now
                if data := link.poll():
                    segmenter.feed(data)
                    progressed = now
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
                segmenter.seal()
            finally:
                commit()
                for entry in staged:
                    self._spool.discard(entry)

    def _commit(self, entry: Entry) -> None:
        self._spool.commit(entry)
        with self._lock:
            self._received.add(entry)

    def _write_snapshot(self, link: Link, at: Mark) -> None:
        _log.info("Receiving a snapshot at offset %d", at.offset)
        stem = snapshot_stem(at.replid, at.offset, at.time_ms)
        entry = self._spool.stage(stem, link.snapshot(), SNAPSHOT_SHARE)
        link.interrupt()  # the server may still count it as a second follower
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
                mark, info = read_mark(client)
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
        if not bases or now.time_ms - bases[0].time_ms < every * 1000:
            return
        try:
            with contextlib.closing(Link(self._source)) as link:
                if (at := link.sync("?", None, rdb_only=True)) and at.replid == now.replid:
                    self._write_snapshot(link, at._replace(time_ms=now.time_ms))
        except OSError as error:  # each attempt costs the server a save
            _log.warning("Snapshot failed, retrying later: %s", error)
            self.stopping.wait(every / 10)

    def _upload(self, queue: deque[Entry]) -> None:
        """Needs no server. A store without a group may be an unmounted volume, so it waits."""
        while queue and self._groups and not self._awaits_snapshot(queue[0]):
            path = self._spool.path / queue[0].name
            if not path.exists():
                raise ArchiveError(f"{path} was deleted before its upload")
            self._put(path)
            with self._lock:
                entry, before = queue[0], self._stored.latest
                self._stored.add(entry)
                self._advance()
            self._spool.release(queue)
            for mark in getattr(entry, "marks", ()):
                if before is not None and mark.second - before.second > MARK_SECONDS_MAX:
                    times = format_time(before.second), format_time(mark.second)
                    _log.warning("Gap: no time between %s and %s can be restored", *times)
                before = mark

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
        """To a reader, a segment that arrives before its only snapshot means a lost object."""
        if not (isinstance(entry, Segment) and self._spool.snapshots):
            return False
        start = Mark(0, entry.replid, entry.start)
        with self._lock:
            return not self._stored.covers(start) and self._received.covers(start)

    def _advance(self) -> None:
        if (mark := self._stored.latest) is not None and self._stored.covers(mark):
            self._stored_ms = mark.time_ms

    def _prune(self) -> None:
        if self._stored_ms and self._source is not None:
            prune(self._store, self._stored_ms - int(self._options.retention * 1000))
            self.stopping.wait(min(self._options.retention / 4, PRUNE_SECONDS))


def has_stalled(idle_seconds: float, unanswered_seconds: float, timeout_seconds: float) -> bool:
    """Leaving a server that is only slow can overrun its backlog, and cost a new snapshot."""
    is_gone = min(idle_seconds, unanswered_seconds) > timeout_seconds + MARK_SECONDS_MAX
    return is_gone or idle_seconds > max(STALL_SECONDS_MAX, timeout_seconds)


def has_current_offset(info: dict[str, str]) -> bool:
    """Whether the offset in this INFO includes the latest writes, and can serve as a mark."""
    if "stalled_reason" in info and not info["stalled_reason"].endswith(SILENT_REPLICA):
        return False
    return info["repl_backlog_active"] == "1" and "master_link_down_since_seconds" not in info


def _default_group(client: Client, target: Target) -> str:
    """The Sentinel group and its sentinels, or else the server's address."""
    try:
        words = client.call("CONFIG", "GET", "sentinel-group", "sentinel-addresses")
    except ServerError as error:
        if not str(error).startswith(REFUSALS):
            raise
        words = []
    settings = dict(zip(words[::2], words[1::2], strict=True))
    if settings.get("sentinel-group"):
        return f"{settings['sentinel-group']} at {settings['sentinel-addresses']}"
    is_local = target.path or target.host in ("127.0.0.1", "::1", "localhost")
    return f"{socket.gethostname()}:{target.path or target.port}" if is_local else str(target)
