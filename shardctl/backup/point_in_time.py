"""Rebuilds and loads the dataset of an earlier time, for restore, undo and backup --verify.

It needs the compiled extensions, and as much memory as the dataset.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from itertools import batched
from pathlib import Path
from typing import Final

import click

from persistence.aof import manifest as manifests
from protocol.client.requests import encode
from shardctl.backup.aof_flush import rebuild_before_flush
from shardctl.backup.archive.objects import BRANCH, GROUP, SEGMENT, SNAPSHOT, Mark, format_time
from shardctl.backup.archive.reader import Archive
from shardctl.backup.archive.rebuild import Point, rebuild
from shardctl.backup.archive.stores import ArchiveError, open_store
from shardctl.backup.staged_keys import staged_keys
from shardctl.backup.values import Values
from shardctl.common.escaping import printable
from shardctl.storage.aof_import import load
from shardctl.storage.remote import local_backup

AOF_FOLDER: Final = "appendonlydir"
AOF_NAME: Final = "appendonly.aof"
DEL_KEYS_MAX: Final = 1000
LAG_SECONDS_MAX: Final = 5
POLL_SECONDS: Final = 0.25


def is_archive(source: Path | str) -> bool:
    return any(
        name.startswith(GROUP) or any(kind.fullmatch(name) for kind in (BRANCH, SEGMENT, SNAPSHOT))
        for name in open_store(source).names()
    )


def await_archive(
    source: Path | str, is_ready: Callable[[Archive], bool], seconds: float
) -> Archive:
    """Reopen the continuous backup at `source` until `is_ready` accepts it, and return it.

    After `seconds`, return it even if it is not ready.
    """
    store, deadline = open_store(source), time.monotonic() + seconds
    while True:
        is_last = time.monotonic() >= deadline  # one listing may take longer than the timeout
        if is_ready(archive := Archive(store)) or is_last:
            return archive
        time.sleep(POLL_SECONDS)


def recent_archive(source: Path | str, second: int | None) -> Archive:
    """Open the continuous backup at `source`, waiting briefly for recent writes to be uploaded.

    Wait up to LAG_SECONDS_MAX for the backup to reach the Unix time `second`, or the present if
    that is None.
    """
    now = time.time()
    wanted = now if second is None else min(now, second - 1)

    def is_ready(archive: Archive) -> bool:
        # Do not wait for a backup that is more than LAG_SECONDS_MAX behind.
        return not now - LAG_SECONDS_MAX < archive.latest.time_ms / 1000 <= wanted

    return await_archive(source, is_ready, LAG_SECONDS_MAX)


def mention_earlier_history(archive: Archive) -> None:
    """Print a note if the backup also has older data that its latest state does not build on.

    This happens if the server restarted empty, for example. The note gives the --at time that
    restores the older data.
    """
    if unrelated := [one for one in archive.ended() if not archive.catalog.is_abandoned(one)]:
        when = format_time(unrelated[-1].second)
        click.echo(
            f"Note: an earlier history ended at {when}. If the server lost its data then, "
            f"restore with --at {when}",
            err=True,
        )


class Dataset:
    """A backup's dataset at one point in time, loaded into memory.

    `source` is one of:

    - A continuous backup. `second` is then a Unix time, a replication position, or None for the
      latest data. `before_flush` goes back from there to just before the last FLUSHALL or FLUSHDB.
    - The path or URL of AOF files. These are always loaded up to just before their last flush, and
      `second` must be None.

    `compresses` says that the data is meant for a server with compress-strings.
    The data is also written as an AOF under `directory`. Raises ArchiveError, BackupError, OSError.
    """

    def __init__(
        self,
        source: Archive | Path | str,
        directory: Path,
        second: int | Mark | None,
        before_flush: bool,
        *,
        compresses: bool = False,
    ) -> None:
        log, manifest = directory / AOF_FOLDER, manifests.Manifest(AOF_NAME)
        log.mkdir()
        base, incr = log / manifest.new_base(True).name, log / manifest.add_increment().name
        self.point: Point
        if isinstance(source, Archive):
            mark, *others = [second] if isinstance(second, Mark) else source.marks_at(second)
            self.point = rebuild(source, mark, base, incr, before_flush=before_flush)
            if others:
                self.point.warnings.append(
                    "This time was recorded more than once, as after a clock step or a failover. "
                    "Using the older state, or the last one of a history that ended then."
                )
        elif second is not None:
            raise ArchiveError(f"{source} is not a continuous backup, which --at needs here")
        else:
            with local_backup(source) as local:
                self.point = rebuild_before_flush(local, base)
            incr.touch()
        manifests.write(log, manifest)
        self.compresses = compresses
        self.keyspace, self.context = load([base, incr], compresses=compresses)
        self.keyspace.now_ms = 0  # nothing expires here
        self._drop_staged_keys(incr)
        self.databases = [one for one in range(self.context.databases) if self.keyspace.size(one)]
        for warning in self.point.warnings:
            click.echo(printable(f"Warning: {warning}"), err=True)

    def _drop_staged_keys(self, incr: Path) -> None:
        """Delete the temporary keys of any `shardctl undo` that was running at the restored time.

        That undo will never finish in the restored data. The deletions are also appended to the AOF
        file `incr`.
        """
        with incr.open("ab") as file:
            for database in filter(self.keyspace.size, range(self.context.databases)):
                staged = staged_keys(Values(self.context, database))
                for keys in batched(staged, DEL_KEYS_MAX, strict=False):
                    file.write(encode([b"SELECT", b"%d" % database]) + encode([b"DEL", *keys]))
                    for key in keys:
                        self.keyspace.delete(database, key)
        self.context.database = 0

    def count(self) -> tuple[int, int]:
        """Return the number of keys in `self.databases`, and how many have expired. O(keys)"""
        keyspace, now_ms = self.keyspace, time.time() * 1000
        expired = sum(
            0 < (keyspace.expire_ms(database, key) or 0) <= now_ms
            for database in self.databases
            if keyspace.expiring_size(database)
            for key in keyspace.keys(database)
        )
        return sum(map(keyspace.size, self.databases)), expired

    def summary(self) -> str:
        keys, expired = self.count()
        return f"{keys:,} keys {self.point.description}; {expired:,} of them have expired since."
