"""Manages a continuous backup's store: uploads objects, audits them and deletes expired ones.

It tracks which objects are already stored, and which wait in the spool, a queue on local disk.
"""

from __future__ import annotations

import contextlib
import logging
import os
import threading
import time
from collections import deque
from pathlib import Path
from typing import Final

from shardctl.backup.archive import admission, index
from shardctl.backup.archive.audit import AuditedStore, last_restorable
from shardctl.backup.archive.catalog import Catalog
from shardctl.backup.archive.compaction import Compactor
from shardctl.backup.archive.link import POLL_SECONDS
from shardctl.backup.archive.objects import (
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
)
from shardctl.backup.archive.retention import Verdicts, prune
from shardctl.backup.archive.retention_setting import RetentionSetting
from shardctl.backup.archive.stores import (
    BACKUP_STEM,
    PARTIAL,
    S3,
    ArchiveError,
    Store,
    StoreError,
    sweep,
)
from shardctl.backup.archive.upload_queue import UploadQueue

SLOW_RETRY_SECONDS: Final = 60.0
PRUNE_SECONDS: Final = 3600.0
AUDIT_SECONDS: Final = 10.0
AUDIT_PAUSE_FACTOR: Final = 20
"""The pause between audits is at least this many times as long as listing the store took."""
NOTHING_STORED: Final = -1

_log = logging.getLogger("shardctl.backup")


class Destination:
    def __init__(
        self, store: Store, spool: UploadQueue, retention: float | None, stopping: threading.Event
    ) -> None:
        self.store, self.spool, self._stopping = AuditedStore(store), spool, stopping
        self.lock = threading.Lock()  # guards the `stored` and `received` catalogs
        self.stored = Catalog()
        self.received = Catalog((*spool.snapshots, *spool.stream))  # spooled or stored objects
        self.stored_ms = 0  # time of the latest restorable state; 0 if unknown
        self.audited_until = 0.0  # monotonic time until which the last audit is trusted
        self.group = ""  # the name that identifies the backed-up server (see admission.py)
        self.alias = ""  # a second name for it, if it has one
        self.replid = ""  # the last stream's replication ID
        self.groups: set[str] | None = None  # the store's group-* objects; None until it is listed
        self.listing_tried = threading.Event()
        self.is_provisional = False  # the stream began before the store was listed
        self._uploaded: list[Entry] = []  # objects uploaded since the last audit began
        self._listed: set[str] = set()
        self._stored_mark: Mark | None = None
        self._retention = RetentionSetting(retention)
        self._compactor = Compactor(self.store, spool.path, self._retention.seconds / 4)
        self._prune_at = self._prune_backoff = 0.0
        self._verdicts: Verdicts = {}
        self._is_compaction_due = False
        self._failing: set[Path] = set()  # spooled files whose last upload attempt failed
        # The backup's files have disappeared, perhaps with an unmounted volume. Uploads are paused.
        self._is_vanished = False

    def copy_received(self) -> Catalog:
        with self.lock:
            return self.received.copy()

    def await_uploads(self) -> None:
        while len(self.spool) and not self._stopping.wait(POLL_SECONDS):
            # A full store needs audits and retention, even if no stream has begun yet.
            with self.lock:
                if self._failing and not self.replid and (last := self.stored.latest):
                    self.replid = last.replid

    def record(self, record: Branch | Ended) -> None:
        self.claim()
        with self.lock:
            self.spool.write_record(record)
            self.received.add(record)

    def commit(self, entry: Entry) -> None:
        self.spool.commit(entry)
        with self.lock:
            self.received.add(entry)

    def claim(self) -> None:
        """Record in the store which server or Sentinel group this backup belongs to.

        Call this only once the server has sent data, so that a refused sync leaves nothing behind.
        Raises StoreError if another backup process is claiming the same empty store.
        """
        if self._claim_as(self.group):
            self.spool.set_group(admission.group_object(self.group))
        if self.alias:
            self._claim_as(self.alias)

    def _claim_as(self, group: str) -> bool:
        """Record the name `group` in the store, if that is due. Return whether it was."""
        name, known = admission.group_object(group), self.groups
        if known is None or self.is_provisional or name in known:
            return False

        def rivals() -> set[str]:
            return set() if known else set(self.store.names(GROUP)) - {name}

        if not (others := rivals()):
            put_text(self.store, name, group, self.spool.path)
            if others := rivals():  # a race with another dataset's backup; both may back off
                self.store.delete(name)
        if others:
            self.groups = None  # list the store again, to see what the other process stored
            raise StoreError(f"another follower has just claimed {self.store}")
        self.groups = known | {name}
        return True

    def check_store(self) -> None:
        if self.groups is None:
            try:
                self.groups = self.load_catalog()
            finally:
                self.listing_tried.set()
        elif self.replid and self.groups:
            self._stopping.wait(self._audit())

    def load_catalog(self) -> set[str]:
        """List the store, and add its objects to the catalogs `stored` and `received`.

        Return the names of its `group-*` objects, which say whose backup the store holds.
        """
        names = list(self.store.names())
        groups, spool = {name for name in names if name.startswith(GROUP)}, self.spool
        if spool.group and not groups:
            raise StoreError(
                f"{self.store} lacks the backup that the spool {spool.path} continues. Mount its "
                "volume. To start a new backup instead, stop the follower and move the spool away"
            )
        if spool.group and spool.group not in groups:
            raise ArchiveError(
                f"{self.store} holds the backup of another group than the spool {spool.path}. "
                "Move the spool away, or choose another destination"
            )
        if not groups and any(name.startswith(BACKUP_STEM) for name in names):
            raise ArchiveError(f"{self.store} holds a plain backup")
        if not groups:  # test write access before making the server save a snapshot
            put_text(self.store, probe := f"{PARTIAL}{os.urandom(8).hex()}", "probe", spool.path)
            with contextlib.suppress(StoreError):
                self.store.delete(probe)
        self._listed = set(names)
        self._retention.read(names)
        entries = [*parse(names), *index.pack_summary(self.store)]
        with self.lock:
            for entry in entries:
                self.stored.add(entry)
                self.received.add(entry)
            self._advance()
        return groups

    def _audit(self) -> float:
        """List and verify the store's objects, and return the seconds until the next audit.

        This rebuilds two catalogs: `stored`, of the objects in the store, and `received`, which
        also includes those still waiting for upload.
        """
        began, replid, spool = time.monotonic(), self.replid, self.spool
        with self.lock:
            self._uploaded = []
        try:
            listing = self.store.listing()
            pause = max(AUDIT_SECONDS, AUDIT_PAUSE_FACTOR * (time.monotonic() - began))
            catalog = Catalog(entries := self.store.usable(listing, replid))
            if has_hole(catalog, replid):  # a listing may miss a concurrent merge
                listing |= self.store.listing()
                catalog = Catalog(entries := self.store.usable(listing, replid))
        except StoreError:
            self.audited_until = 0
            raise
        has_group = any(name.startswith(GROUP) for name in listing)
        is_volume = not str(self.store).startswith(S3)
        self._is_vanished = is_volume and not has_group and self._listed.isdisjoint(listing)
        # The group object is the oldest, so an S3 lifecycle rule deletes it first. Recreate it.
        if not has_group and not self._is_vanished:
            for group in filter(None, (self.group, self.alias)):
                put_text(self.store, admission.group_object(group), group, spool.path)
        with self.lock:
            for entry in self._uploaded:
                catalog.add(entry)
            if self._is_vanished or has_hole(catalog, replid):
                mark = last_restorable(catalog, entries + self._uploaded, replid)
                self.stored_ms = NOTHING_STORED if mark is None else mark.time_ms
            if not self._is_vanished:
                self.stored, self._listed = catalog, set(listing)
                self.received = catalog.copy(*spool.snapshots.copy(), *spool.stream.copy())
                self._advance()
        if self._is_vanished:
            self.audited_until = 0
            raise StoreError(
                f"the backup has vanished from {self.store}. Mount its volume. To start a new "
                f"backup instead, stop the follower and move the spool {spool.path} away"
            )
        self.audited_until = time.monotonic() + pause + SLOW_RETRY_SECONDS
        self._is_compaction_due = self._compactor.is_due(listing)
        return pause

    def upload(self, queue: deque[Entry]) -> None:
        """Upload the local files in `queue` to the store, in order, and remove them from the queue.

        Stop early if the store or the next file is not ready. This needs no connection to the
        server.
        """
        # A store without its group-* object might be an unmounted volume, so upload nothing to it.
        while queue and self.groups and not (self._is_vanished or self._awaits_snapshot(queue[0])):
            path = self.spool.path / queue[0].name
            if not path.exists():
                raise ArchiveError(f"{path} was deleted before its upload")
            self._put(path)
            with self.lock:
                entry, before = queue[0], self.stored.latest
                self.stored.add(entry)
                if self.replid:
                    self._uploaded.append(entry)
                self._advance()
            self.spool.release(queue)
            for mark, last in getattr(entry, "spans", ()):
                if before is not None and mark.second - before.second > MARK_SECONDS_MAX:
                    times = format_time(before.second), format_time(mark.second)
                    _log.warning("Gap: no time between %s and %s can be restored", *times)
                before = last

    def _put(self, path: Path) -> None:
        try:
            self.store.put(path.name, path)
        except OSError, StoreError:
            self._failing.add(path)
            raise
        if path in self._failing:
            self._failing.remove(path)
            if not self._failing:
                _log.info("Uploads have resumed")

    def _awaits_snapshot(self, entry: Entry) -> bool:
        """Return whether `entry` is stream data that builds on a snapshot not yet uploaded.

        It must wait for that snapshot, or a reader would conclude that the snapshot was lost.
        """
        if not (isinstance(entry, Segment) and self.spool.snapshots):
            return False
        start = Mark(0, entry.replid, entry.start)
        with self.lock:
            return not self.stored.covers(start) and self.received.covers(start)

    def _advance(self) -> None:
        mark = self.stored.tip(self.replid) or self.stored.latest
        if mark is not None and self.stored.covers(mark):
            if mark != self._stored_mark or self.stored_ms < mark.time_ms:
                self.stored_ms = mark.time_ms  # else keep the later time set while idle
            self._stored_mark = mark

    def _prune(self, now: Mark) -> None:
        prune(self.store, now, self._retention.seconds, self.spool.path, self._verdicts)

    def maintain(self, now: Mark) -> None:
        """Delete expired backup objects and merge small ones, if either task is due.

        `now` is the server's current time and replication offset.
        """
        # Delete nothing unless a recent audit has checked the stored objects. Audits begin with
        # replication or in `await_uploads`, so a server that refuses to replicate deletes nothing.
        if time.monotonic() > self.audited_until:
            return
        # Delete expired objects first, because compaction fails in a full store.
        if time.monotonic() >= self._prune_at:
            try:
                if not str(self.store).startswith(S3):
                    sweep(Path(str(self.store)))
                self._retention.sync(self.store, self.spool.path, lambda: self._prune(now))
                self._prune(now)
                pause, self._prune_backoff = PRUNE_SECONDS, 0
            except (OSError, StoreError) as error:
                _log.warning("Retention failed, retrying later: %s", error)
                pause = min(2 * self._prune_backoff or SLOW_RETRY_SECONDS, PRUNE_SECONDS)
                self._prune_backoff = pause
            self._prune_at = time.monotonic() + min(self._retention.seconds / 4, pause)
        if self._is_compaction_due:
            try:
                self._compactor.period_seconds = self._retention.seconds / 4
                self._compactor.run()
                self._is_compaction_due = False
            except (OSError, StoreError) as error:
                _log.warning("Compaction failed, retrying later: %s", error)
                self._stopping.wait(min(self._retention.seconds / 4, SLOW_RETRY_SECONDS))


def has_hole(catalog: Catalog, replid: str) -> bool:
    """Return whether the backup lacks data needed to restore the latest writes under `replid`.

    Either there is no snapshot, or the replication stream has a gap after the newest one.
    """
    tip, bases = catalog.tip(replid), catalog.bases(replid)
    return not bases or (tip is not None and catalog.reach(replid, bases[0].offset) < tip.offset)
