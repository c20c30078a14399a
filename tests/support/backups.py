"""Run a continuous backup in a thread, and other shardctl commands in the test process."""

from __future__ import annotations

import contextlib
import os
import time
from concurrent.futures import ThreadPoolExecutor

from click.testing import CliRunner

from shardctl.backup.archive.follower import Follower, Options
from shardctl.backup.archive.reader import Archive
from shardctl.backup.archive.stores import ArchiveError, open_store
from shardctl.common.client import Target
from shardctl.main import main
from tests.support.patience import until


def run(*words, code=0, answer=None):
    result = CliRunner().invoke(main, [*map(str, words)], answer, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


def use_s3_endpoint(monkeypatch, port):
    """Point boto3 at an S3 server on 127.0.0.1:`port`, with dummy credentials.

    Existing AWS and proxy settings are removed, so that no request leaves this machine.
    """
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    for name, value in {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ACCESS_KEY_ID": "dummy",
        "AWS_SECRET_ACCESS_KEY": "dummy",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    }.items():
        monkeypatch.setenv(name, value)


@contextlib.contextmanager
def following(
    port, destination, spool, *, retention=3600, snapshot_every=3600, spool_size=1 << 30, group=""
):
    options = Options(retention, snapshot_every, spool, spool_size, group)
    follower = Follower(Target(port=port), open_store(destination), options)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(follower.run)
        try:
            yield running
        finally:
            follower.stopping.set()
            running.result()


def covered_second(destination):
    """Wait until a continuous backup covers all writes so far, and return a Unix time to restore.

    Restoring to that second includes all writes made before this call, and none made after it
    returns.
    """
    store, since_ms = open_store(destination), time.time() * 1000

    def second():
        time.sleep(0.2)
        with contextlib.suppress(ArchiveError):
            archive = Archive(store)
            # Skip the first new time mark: its replication offset may predate this call.
            marks = [mark for mark in all_marks(archive) if mark.time_ms > since_ms][1:]
            if marks and not archive.problem(marks[-1]):
                return marks[-1].second

    found = until(second)
    until(lambda: time.time() > found + 0.002)
    return found


def all_marks(archive):
    """Return every (time, replication ID, offset) point recorded in a backup, oldest first.

    Segments that were merged from smaller ones have to be downloaded to read their points.
    """
    return sorted(mark for segment in archive.segments for mark in archive.marks_of(segment))
