"""Runs the backup follower, which copies a server's snapshots and replication stream to a store.

Each job runs in its own thread, and retries independently. The main jobs are:

- receiving the stream, and taking periodic snapshots;
- sampling the server's replication offset, so that a restore can stop at a given time;
- uploading, with separate queues for the stream and for snapshots;
- auditing the store, and compacting and expiring its objects.

All durable state is in the store and in the upload queues on local disk (the spool).
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from shardctl.backup.archive.destination import SLOW_RETRY_SECONDS, Destination
from shardctl.backup.archive.link import POLL_SECONDS, REFUSALS
from shardctl.backup.archive.receiver import Receiver
from shardctl.backup.archive.source import Source
from shardctl.backup.archive.stores import ArchiveError, Store, StoreError
from shardctl.backup.archive.upload_queue import UploadQueue
from shardctl.common.client import CLIENT_ERRORS, ServerError, Target

RETRY_SECONDS: Final = 0.5
STOP_SECONDS_MAX: Final = 10.0

_log = logging.getLogger("shardctl.backup")


@dataclass(frozen=True, slots=True)
class Options:
    retention: float | None  # seconds; None keeps the setting saved in the destination
    snapshot_every: float  # seconds
    spool: Path | None
    spool_size: int
    group: str


class Follower:
    def __init__(self, target: Target, store: Store, options: Options) -> None:
        self.stopping = threading.Event()
        self._target, self._options = target, options
        self._spool = UploadQueue(options.spool, str(store), options.spool_size)
        self.destination = Destination(store, self._spool, options.retention, self.stopping)
        self._source = Source(target, options.group, self.destination, self.stopping)
        self._failure: Exception | None = None

    @property
    def has_spooled(self) -> bool:
        return len(self._spool) > 0

    def run(self) -> None:
        """Run the backup until `stopping` is set, then wait briefly for pending uploads.

        Raises ArchiveError on a failure that a retry cannot fix, such as a wrong password.
        """
        stopping, done, spool = self.stopping, threading.Event(), self._spool
        source, destination, every = self._source, self.destination, self._options.snapshot_every
        receiver = Receiver(source, destination, every, stopping)
        stream = self._spawn("Replication", receiver.follow, RETRY_SECONDS, stopping)
        threads = [
            self._spawn("Checking the store", destination.check_store, RETRY_SECONDS, stopping),
            self._spawn("Reading the time", source.take_marks, POLL_SECONDS, stopping),
            self._spawn("Snapshot", receiver.snapshot_if_due, min(every, 1), stopping),
            self._spawn("Maintenance", self._maintain, min(every, 1), stopping),
            self._spawn("Reporting a store failure", source.announce, 1, stopping),
            self._spawn("Upload", lambda: destination.upload(spool.stream), POLL_SECONDS, done),
            self._spawn("Upload", lambda: destination.upload(spool.snapshots), POLL_SECONDS, done),
        ]
        with contextlib.suppress(KeyboardInterrupt):
            stopping.wait()
        stopping.set()
        deadline = time.monotonic() + STOP_SECONDS_MAX
        stream.join(STOP_SECONDS_MAX)
        while len(spool) and destination.groups and time.monotonic() < deadline:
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
                except (*CLIENT_ERRORS, StoreError) as error:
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

    def _maintain(self) -> None:
        _, now = self._source.observed
        # A full store fills the spool, which stops the stream until retention has made room.
        # Meanwhile, the server may have changed its replication ID.
        if self.has_spooled or self._source.streaming == now.replid:
            self.destination.maintain(now._replace(replid=self.destination.replid))
