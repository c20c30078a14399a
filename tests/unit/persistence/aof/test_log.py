"""The AOF writer, without a server. tests/integration/test_appendonly.py covers the rest."""

from __future__ import annotations

import resource
from pathlib import Path

from actors.ipc.aof_board import AofBoard
from persistence.aof.log import Log
from persistence.files.disk import Disk, open_for_append
from shards.execution.batch.replay import run_part
from tests.support.resp_client import encode
from tests.support.shard import Shard


def test_each_file_begins_with_the_time_of_its_cut(tmp_path: Path) -> None:
    """A new AOF file starts with a timestamp, even if the previous file has the same one.

    Regression: if a file did not start with one, `restore --at` assumed that it had no timestamps.
    """
    disk = Disk()
    log = Log(Shard().keyspace, disk)
    log.timestamps = True
    second = 4_000_000_000
    for name in ("one", "two"):
        log.switch(open_for_append(tmp_path / name))
        log.stamp(second)
    log.close()
    disk.close()
    for name in ("one", "two"):
        assert (tmp_path / name).read_bytes() == b"#TS:%d\r\n" % second


def test_always_leaves_nothing_unsynced_in_a_file_that_is_done(tmp_path: Path) -> None:
    """With `appendfsync always`, the old AOF file is fsynced before switching to a new one.

    Regression: only the new file was fsynced, so the end of the old one could be lost.
    """
    disk = Disk()
    shard = Shard()
    log = Log(shard.keyspace, disk)
    log.on_synced = lambda: None
    log.always = True
    log.switch(open_for_append(tmp_path / "one"))
    log.attach()
    shard.call("SET", "key", "value")
    log.flush()
    assert log.synced < log.written
    log.switch(open_for_append(tmp_path / "two"))
    assert log.synced == log.written == (tmp_path / "one").stat().st_size
    log.close()
    disk.close()


def test_the_only_part_of_a_transaction_shows_that_it_has_run(tmp_path: Path) -> None:
    """The AOF records a transaction's ID even if the transaction writes to only one shard.

    Without the ID, a shard that crashed before replying would run the transaction again on restart.
    """
    disk = Disk()
    shard = Shard()
    log = Log(shard.keyspace, disk)
    log.switch(open_for_append(tmp_path / "one"))
    log.attach()
    log.sequence_with(AofBoard(), 0, 2)
    number = 7 << 12 | 1
    run_part(shard.executor.runner, encode("INCR", "key"), number, 0, 1_700_000_000_000)
    log.close()
    disk.close()
    part = encode("SELECT", 0) + encode("INCR", "key")
    assert (tmp_path / "one").read_bytes() == b"#TXN %d\r\n%b#END\r\n#W 1\r\n" % (number, part)


def logging_shard(path: Path, disk: Disk) -> tuple[Shard, Log]:
    shard = Shard()
    log = Log(shard.keyspace, disk)
    log.switch(open_for_append(path))
    log.attach()
    return shard, log


def test_a_large_record_goes_to_the_file_without_a_copy(tmp_path: Path) -> None:
    disk, large = Disk(), ("SET", "large", bytes(5 << 20))
    shard, log = logging_shard(tmp_path / "one", disk)
    shard.call("INCR", "before")
    shard.call(*large)
    assert (log.buffered, log.written) == (0, log.logged)
    shard.call("INCR", "after")
    log.flush()
    calls = ("SELECT", 0), ("INCR", "before"), large, ("INCR", "after")
    expected = b"".join(encode(*call) for call in calls)
    assert log.file_size == log.written == len(expected)
    log.close()
    disk.close()
    assert (tmp_path / "one").read_bytes() == expected


def test_a_large_record_that_does_not_fit_stays_pending_as_a_whole(tmp_path: Path) -> None:
    disk, large = Disk(), ("SET", "large", bytes(5 << 20))
    shard, log = logging_shard(tmp_path / "one", disk)
    expected = encode("SELECT", 0) + encode(*large)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (4 << 20, limits[1]))
    try:
        shard.call(*large)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert (log.buffered, log.written, (tmp_path / "one").stat().st_size) == (len(expected), 0, 0)
    log.close()
    disk.close()
    assert (tmp_path / "one").read_bytes() == expected
