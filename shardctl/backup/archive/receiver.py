"""Receives a server's replication stream and snapshots, and queues them on disk for upload."""

from __future__ import annotations

import contextlib
import logging
import time
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from threading import Event
from typing import Final

from shardctl.backup.archive.catalog import Catalog
from shardctl.backup.archive.destination import AUDIT_SECONDS, Destination, has_hole
from shardctl.backup.archive.link import POLL_SECONDS, Link, read_position
from shardctl.backup.archive.objects import (
    MARK_SECONDS_MAX,
    Branch,
    Ended,
    Entry,
    Mark,
    format_time,
    snapshot_stem,
)
from shardctl.backup.archive.segmenter import Segmenter
from shardctl.backup.archive.source import Source, branch_of
from shardctl.backup.archive.stores import ArchiveError
from shardctl.backup.archive.upload_queue import SNAPSHOT_SHARE, SpoolFull
from shardctl.common.client import CLIENT_ERRORS, Client

ACK_SECONDS: Final = 0.5
SYNC_BACKOFF_SECONDS_MAX: Final = 300.0
FALLBACK_SECONDS: Final = 30.0
"""How long to follow a fallback replica before retrying the given address."""
STALL_SECONDS_MAX: Final = 60.0
"""How long the stream may stall, as during one huge write, while the server still answers INFO."""
DRAIN_SECONDS_MAX: Final = 3.0
"""How long a stopping follower keeps reading the writes made before the stop request."""
GETACK_END: Final = b"GETACK\r\n$1\r\n*\r\n"

_log = logging.getLogger("shardctl.backup")


class Receiver:
    def __init__(
        self, source: Source, destination: Destination, snapshot_every: float, stopping: Event
    ) -> None:
        self._source, self._destination, self._spool = source, destination, destination.spool
        self._snapshot_every, self._stopping = snapshot_every, stopping
        self._backoff_seconds = 0.0  # nonzero from the start of a full sync until any succeeds
        self._repair_at = self._repair_seconds = 0.0  # backoff for snapshots that replace lost ones

    def follow(self) -> None:
        destination = self._destination
        destination.listing_tried.wait()
        if self._stopping.wait(self._backoff_seconds):
            return
        destination.is_provisional = partial = destination.groups is None
        if partial and not len(self._spool):
            return
        source, now, info = self._source.find()
        catalog = destination.copy_received()
        records: list[Branch | Ended] = [*_new_branches(catalog, info, partial)]
        backlog_start = int(info["repl_backlog_first_byte_offset"]) - 1
        replid = now.replid
        offset = catalog.resume_offset(replid, backlog_start, partial=partial)
        if offset is None and (last := catalog.latest) and info["repl_backlog_active"] == "0":
            # A server that is starting reports a temporary replication ID, but may still accept
            # a PSYNC for the ID that was last backed up.
            replid, offset = last.replid, catalog.reach(last.replid, last.offset)
        try:
            with contextlib.closing(Link(source)) as link:
                position = link.sync(replid, offset)
                if position is None and link.replid != now.replid:
                    # Meanwhile, the open link keeps the server from dropping its backlog.
                    _, now, info = self._source.find()
                    if link.replid != now.replid:
                        raise ConnectionError("the primary has changed")
                    records += _new_branches(catalog, info, partial)
                for record in records + catalog.overtaken(now):
                    destination.record(record)
                if position:
                    self._full_sync(link, position._replace(time_ms=now.time_ms))
                else:
                    destination.claim()
                    self._backoff_seconds = 0
                    self._stream(link, now._replace(offset=offset or 0))
        except SpoolFull as error:
            if not len(self._spool):
                # The disk is full. Retry rather than exit: another process may free space, and a
                # restart would reset the backoff.
                if error.errno:
                    raise
                raise ArchiveError(f"{error}, although nothing awaits upload") from None
            _log.warning("Disconnected until the uploads catch up: %s", error)
            destination.await_uploads()

    def _full_sync(self, first: Link, start: Mark) -> None:
        """Download the snapshot that is arriving on `first`, and follow the writes after it.

        `start` is the snapshot's position in the replication stream.
        """
        self._backoff_seconds = min(2 * self._backoff_seconds or 1, SYNC_BACKOFF_SECONDS_MAX)
        with self._destination.lock:
            received = self._destination.received
            last, lineage = received.latest, received.lineage(start.replid)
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
        # Read the stream on a second connection during the download, so that a busy server need not
        # buffer it.
        with contextlib.closing(Link(first.target)) as link, ThreadPoolExecutor(1) as pool:
            if link.sync(start.replid, start.offset) or link.replid != start.replid:
                raise ConnectionError("the server no longer has the writes after the snapshot")
            try:
                self._stream(link, start, pool.submit(self._write_snapshot, first, start))
            finally:
                first.interrupt()

    def _stream(self, link: Link, start: Mark, snapshot: Future[None] | None = None) -> None:
        """Read the replication stream from the position `start`, and queue it for upload in pieces.

        `snapshot` is the download of the stream's base snapshot, if one is in progress. Nothing is
        queued until that download has succeeded.
        """
        source, destination = self._source, self._destination
        _log.info("Following %s from offset %d of %s", link.target, start.offset, start.replid)
        staged: deque[Entry] = deque()
        segmenter = Segmenter(start, lambda *segment: staged.append(self._spool.stage(*segment)))

        def commit() -> bool:
            if snapshot is not None and (not snapshot.done() or snapshot.exception()):
                return False
            while staged:
                destination.commit(staged.popleft())
            return True

        with destination.lock:
            lineage = destination.received.lineage(start.replid)
        began = progressed = time.monotonic()
        acked, received, timeout_seconds = 0.0, began, link.target.timeout_seconds
        destination.replid, stop = start.replid, None
        try:
            while True:
                now, (asked, mark) = time.monotonic(), source.observed
                if self._stopping.is_set():
                    stop = stop or (now + DRAIN_SECONDS_MAX, self._last_offset(link, lineage))
                    if now > stop[0] or segmenter.offset >= stop[1]:
                        return
                if now - acked >= ACK_SECONDS:
                    self._extend_while_idle(segmenter)
                    with contextlib.suppress(ConnectionError):  # still read the data that arrived
                        link.acknowledge(segmenter.offset, destination.stored_ms)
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
                segmenter.take_marks(source.marks, lineage)
                if has_stalled(now - progressed, now - source.answered, timeout_seconds):
                    raise TimeoutError("the stream has stalled")
                if commit():
                    source.streaming = start.replid
                    if link.target != source.target and now - began > FALLBACK_SECONDS:
                        return
                    if destination.is_provisional and destination.groups is not None:
                        return  # reconnect, to check the server against the newly listed store
                elif snapshot is not None and snapshot.done():
                    snapshot.result()  # raises its error
        finally:
            source.streaming = ""
            try:
                segmenter.take_marks(source.marks, lineage)
                asked, mark = source.observed
                time_ms = mark.time_ms + int((received - asked) * 1000)
                is_behind = mark.replid in lineage and mark.offset > segmenter.offset
                segmenter.finish(None if is_behind else time_ms)
            finally:
                commit()
                for entry in staged:
                    self._spool.discard(entry)

    def _last_offset(self, link: Link, lineage: dict[str, int]) -> int:
        target = replace(link.target, timeout_seconds=DRAIN_SECONDS_MAX)
        with contextlib.suppress(*CLIENT_ERRORS), Client(target) as client:
            if (mark := read_position(client)[0]).replid in lineage:
                return mark.offset
        return 0

    def _extend_while_idle(self, segmenter: Segmenter) -> None:
        """If no writes have arrived, record that the stored backup is still up to date.

        This only advances a timestamp. It needs no upload, as the server's data has not changed.
        """
        destination = self._destination
        if (time_ms := segmenter.idle_until_ms) is None or self._spool.stream:
            return
        with destination.lock:
            stored = destination.stored
            tip, bases = stored.tip(segmenter.replid), stored.bases(segmenter.replid)
            is_stored = stored.covers(Mark(0, segmenter.replid, segmenter.start))
            if is_stored and time.monotonic() < destination.audited_until:
                destination.stored_ms = time_ms
        if tip and bases and tip.offset < bases[0].offset:
            segmenter.flush()  # a snapshot is restorable only once a later mark is stored

    def _write_snapshot(self, link: Link, at: Mark) -> None:
        _log.info("Receiving a snapshot at offset %d", at.offset)
        stem = snapshot_stem(at.replid, at.offset, at.time_ms)
        entry = self._spool.stage(stem, link.snapshot(), SNAPSHOT_SHARE)
        link.interrupt()  # or the server may still count this connection as a second backup
        try:
            self._destination.claim()
        except BaseException:
            self._spool.discard(entry)
            raise
        self._destination.commit(entry)
        self._backoff_seconds = 0
        _log.info("Received the snapshot")

    def snapshot_if_due(self) -> None:
        source, destination = self._source, self._destination
        (_, now), every = source.observed, self._snapshot_every
        if source.current is None or source.streaming != now.replid or self._spool.snapshots:
            return
        with destination.lock:
            bases = destination.received.bases(now.replid)
            is_broken = has_hole(destination.received, now.replid)
        if is_broken:
            if destination.is_provisional or time.monotonic() < self._repair_at:
                return
            _log.warning("%s has lost objects that the latest state needs", destination.store)
            self._repair_seconds = min(2 * self._repair_seconds or AUDIT_SECONDS, every)
            self._repair_at = time.monotonic() + self._repair_seconds
        elif abs(now.time_ms - bases[0].time_ms) < every * 1000:  # the clock may have stepped back
            return
        else:
            self._repair_seconds = 0
        try:
            with contextlib.closing(Link(source.current)) as link:
                if (at := link.sync("?", None, rdb_only=True)) and at.replid == now.replid:
                    self._write_snapshot(link, at._replace(time_ms=now.time_ms))
        except OSError as error:  # each attempt costs the server a save
            _log.warning("Snapshot failed, retrying later: %s", error)
            self._stopping.wait(every / 10)


def _new_branches(catalog: Catalog, info: dict[str, str], partial: bool) -> list[Branch]:
    """Add the server's last change of replication ID to `catalog`, and return it in a list.

    Return [] if there is nothing to add. `info` is the server's INFO replication. `partial` means
    that the catalog is incomplete, because the backup's storage is unreachable.
    """
    branch = branch_of(info)
    is_new = branch.offset >= 0 and branch.replid not in catalog.branches
    # Ignore a change from an ID that was never backed up. A partial catalog cannot tell.
    if not is_new or not (partial or catalog.knows(branch.parent)):
        return []
    catalog.add(branch)
    return [branch]


def has_stalled(idle_seconds: float, unanswered_seconds: float, timeout_seconds: float) -> bool:
    """Return whether the replication link has been idle for so long that it should be closed.

    `idle_seconds` is the time since the stream last advanced or was known to be up to date.
    `unanswered_seconds` is the time since the server last replied to INFO.
    """
    is_gone = min(idle_seconds, unanswered_seconds) > timeout_seconds + MARK_SECONDS_MAX
    # A server that still replies may only be slow, so wait longer for it. After a disconnect its
    # backlog could overflow, which would force a new snapshot.
    return is_gone or idle_seconds > max(STALL_SECONDS_MAX, timeout_seconds)
