"""Tests the AOF of an in-process shard. tests/integration/test_appendonly.py uses real servers."""

from __future__ import annotations

import asyncio
import errno
import gc
import os
from collections.abc import Coroutine, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from tests.probes.disk_trace import trace_disk, trace_records, untrace_disk

from actors.ipc.mailbox import MemoryLink
from persistence.rdb.loader import RdbError
from persistence.snapshot.snapshot import Snapshot
from shards.durability.appendonly import AppendOnly
from shards.execution.batch.replay import run_part
from tests.support.polling import is_readable
from tests.support.power import SETTINGS, Disk
from tests.support.resp_client import encode
from tests.support.shard import Shard, Word, run


class Logged:
    """A shard with the AOF on, and the worker's end of its link."""

    def __init__(self, directory: Path, policy: str) -> None:
        self.shard = Shard(workers=0)
        self.values = {
            **SETTINGS,
            "appendfsync": policy,
            "no-appendfsync-on-rewrite": False,
            "aof-disable-auto-gc": False,
            "databases": 16,
        }
        executor, keyspace = self.shard.executor, self.shard.keyspace
        self.log = AppendOnly(
            executor.runner, self.values, directory, on_released=lambda number: None
        )
        self.log.cut = lambda write, is_base: Snapshot(keyspace, write)
        self.log.writer.on_error = self.trouble_told
        self.trouble = ""
        self.log.open()
        main, bulk = MemoryLink.pair("main"), MemoryLink.pair("bulk")
        link = self.log.wrap(main[1])
        self.log.links[executor.add_links(link, bulk[1])] = link
        self.shard.links.append(main[0])

    def trouble_told(self, reason: str) -> None:
        self.trouble = reason

    def answered(self, *args: Word, database: int = 0) -> bool:
        self.shard.send(run([list(args)], database=database))
        return bool(self.shard.parts())

    def set(self, name: str, value: object) -> None:
        self.values[name] = value
        self.log.apply({name: value})

    def fill_disk(self) -> None:
        """Redirect the AOF to /dev/full, so that writes fail with ENOSPC."""
        self.log.log.switch(os.open("/dev/full", os.O_WRONLY))

    def end_syncs(self) -> None:
        """Wait for all pending disk jobs to finish."""
        disk = self.log.files.disk
        while disk.waiting or is_readable(disk):
            if is_readable(disk, 0.01):
                disk.collect()

    def do(self, work: Coroutine[Any, Any, None]) -> None:
        """Run the coroutine `work` in an event loop where it can await background disk I/O."""

        async def done() -> None:
            disk = self.log.files.disk
            asyncio.get_running_loop().add_reader(disk.fileno(), disk.collect)
            await work

        asyncio.run(done())

    def begin_anew(self, root: Path | None = None) -> bytes:
        """Switch to a new incr file, run a SET, and return that file's contents.

        `root` is a new directory for the AOF. By default, the AOF stays where it is.
        """
        self.do(self.log.rewrite.prepare(log=True, root=root or self.log.files.root))
        self.log.rewrite.cut(None, 0)
        self.answered("SET", "last", "1")
        return (self.log.files.directory / self.log.files.manifest.increments[-1].name).read_bytes()


@pytest.fixture
def logged(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Logged]:
    logged = Logged(tmp_path, getattr(request, "param", "everysec"))
    yield logged
    logged.log.files.disk.close()


@pytest.mark.parametrize("logged", ["always"], indirect=True)
def test_who_waits_for_a_sync_is_answered_when_that_is_not_promised_any_more(
    logged: Logged,
) -> None:
    """A write that waits for an fsync is answered if `appendfsync always` is switched off.

    Regression: it waited forever for the next fsync, which never started.
    """
    log = logged.log.log
    log.annotate(b"#")
    log.flush()
    log.start_sync()
    assert not logged.answered("SET", "a", 1), "it waits for the next sync"
    logged.set("appendfsync", "no")
    logged.end_syncs()
    assert logged.shard.parts()


@pytest.mark.parametrize("logged", ["always"], indirect=True)
@pytest.mark.parametrize("works", [True, False])
def test_a_sync_that_an_answer_waits_for_is_made_whatever_is_promised_by_then(
    logged: Logged, works: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A write that ran under `appendfsync always` gets its fsync even if the setting then changes.

    Regression: that fsync never happened.
    """
    codes: list[int] = []
    monkeypatch.setattr(os, "_exit", codes.append)
    log = logged.log.log
    log.annotate(b"#")
    log.flush()
    log.start_sync()
    assert not logged.answered("SET", "a", 1), "it waits for the next sync"
    log.always = False
    if works:
        logged.end_syncs()
        assert logged.shard.parts()
    else:
        log.on_sync_problem(errno.EIO)
    assert bool(codes) != works


def test_what_could_not_be_written_is_not_in_the_next_log(logged: Logged) -> None:
    """Turning the AOF off and on discards the writes that a full disk had left in its buffer.

    The new base file already includes them, so logging them too would apply them twice on restart.
    """
    logged.fill_disk()
    logged.answered("INCR", "n")
    logged.set("appendonly", False)
    logged.set("appendonly", True)
    assert b"INCR" not in logged.begin_anew()


def test_a_log_that_is_off_refuses_no_writes(logged: Logged) -> None:
    """Writes are not refused if the last fsync fails after the AOF has been switched off."""
    logged.answered("SET", "a", 1)
    logged.log.log.start_sync()
    logged.set("appendonly", False)
    logged.log.log.on_sync_problem(errno.EIO)
    assert logged.trouble == ""


@pytest.mark.parametrize("logged", ["always"], indirect=True)
def test_nobody_waits_for_a_log_that_is_off(logged: Logged) -> None:
    """Turning the AOF off ends all waits for an fsync, even if the last fsync fails.

    Regression: in that case, clients and the router waited forever.
    """

    async def switch_off() -> None:
        log = logged.log.log
        log.annotate(b"#")
        log.flush()
        log.start_sync()
        assert not logged.answered("SET", "a", 1), "it waits for the next sync"
        waiting = asyncio.create_task(logged.log.writer.sync())
        await asyncio.sleep(0)
        logged.set("appendonly", False)
        log.on_sync_problem(errno.EIO)
        assert logged.shard.parts()
        assert not await asyncio.wait_for(waiting, 10)

    asyncio.run(switch_off())


def test_logs_go_on_in_new_files_only_with_all_before_written(logged: Logged) -> None:
    """Draining the AOF buffer before a rewrite must fail if a buffered write cannot be written.

    Regression: such an INCR ended up in both the new base file and the new incr file, and was
    replayed twice.
    """
    logged.answered("SET", "a", 1)
    logged.do(logged.log.writer.drain())
    logged.fill_disk()
    logged.answered("INCR", "a")
    with pytest.raises(OSError, match="No space left"):
        logged.do(logged.log.writer.drain())


def test_what_could_not_be_written_before_a_cut_keeps_its_database(logged: Logged) -> None:
    """A write that is still buffered when the AOF switches files gets a SELECT in the new file.

    Clients are paused during a switch, but an expiring key can still cause such a write.
    """
    logged.fill_disk()
    logged.answered("SET", "a", 1, database=3)
    after = logged.begin_anew()
    assert after.index(b"$6\r\nSELECT\r\n$1\r\n3\r\n") < after.index(b"$1\r\na\r\n")


def test_a_log_that_is_off_begins_no_file(logged: Logged) -> None:
    """A rewrite must not start logging while `appendonly` is off.

    Regression: it started logging to the incr file that an earlier, aborted rewrite had prepared.
    """
    logged.do(logged.log.rewrite.prepare(log=True, root=logged.log.files.root))
    logged.set("appendonly", False)
    logged.do(logged.log.rewrite.prepare(log=False, root=logged.log.files.root))
    logged.log.rewrite.cut(None, 0)
    assert not logged.log.writer.on


def test_a_log_that_is_switched_off_while_it_is_loaded_stays_off(logged: Logged) -> None:
    logged.set("appendonly", False)
    logged.log.open()
    assert not logged.log.writer.on


def test_a_part_that_is_owed_finds_no_expired_key(logged: Logged) -> None:
    """A shard that redoes a transaction after a crash treats expired keys as nonexistent.

    Regression: a redone INCR incremented the expired value and kept its TTL, so the new value was
    lost.
    """
    shard = logged.shard
    shard.call("SET", "n", 5, "PXAT", shard.now_ms + 10)
    shard.now_ms += 20
    run_part(shard.executor.runner, encode("INCR", "n"), 1 << 12 | 2, 0, shard.now_ms)
    assert shard.call("GET", "n") == b"$1\r\n1\r\n"


@pytest.mark.parametrize("is_finished", [False, True])
def test_a_base_that_is_not_wanted_any_more_takes_no_room(
    logged: Logged, is_finished: bool
) -> None:
    before = sorted(logged.log.files.directory.iterdir())
    logged.begin_anew()
    logged.log.rewrite.begin_base().write_bytes(b"base")
    if is_finished:
        logged.do(logged.log.rewrite.finish_base())
    logged.do(logged.log.rewrite.discard_base())
    left = sorted(logged.log.files.directory.iterdir())
    assert [path for path in left if path not in before] == [
        logged.log.files.directory / "appendonly.aof.2.incr.aof"
    ]
    logged.log.rewrite.begin_base().write_bytes(b"base")
    logged.do(logged.log.rewrite.finish_base())
    logged.do(logged.log.rewrite.commit_base())
    assert (logged.log.files.directory / "appendonly.aof.2.base.rdb").read_bytes() == b"base"


def test_a_rewrite_that_fails_leaves_no_file_open(logged: Logged, tmp_path: Path) -> None:
    """Regression: each failed rewrite on a full disk leaked a descriptor."""

    def opened() -> list[str]:
        gc.collect()
        files = map(os.path.realpath, Path("/proc/self/fd").iterdir())
        return sorted(file for file in files if file.startswith(str(logged.log.files.directory)))

    before = opened()
    trace = tmp_path / "trace"
    trace.mkdir()
    trace_disk(trace)
    (trace / "faults").write_text(f"write {errno.ENOSPC} manifest\n")
    try:
        with pytest.raises(OSError, match="No space left"):
            logged.do(logged.log.rewrite.prepare(log=True, root=logged.log.files.root))
    finally:
        untrace_disk()
    logged.values["aof-use-rdb-preamble"] = False
    logged.log.rewrite.begin_base().write_bytes(b"no RDB file")
    with pytest.raises(RdbError):
        logged.do(logged.log.rewrite.finish_base())
    assert opened() == before


def test_a_manifest_names_no_file_that_a_power_failure_takes(
    logged: Logged, tmp_path: Path
) -> None:
    """When the AOF moves to a new directory, its incr file is durable before a manifest lists it.

    Regression: only the old directory was fsynced, so a power failure could lose the new file.
    """
    trace, root = tmp_path / "trace", tmp_path / "new"
    trace.mkdir()
    root.mkdir()
    trace_disk(trace)
    try:
        logged.do(logged.log.rewrite.prepare(log=True, root=root))
    finally:
        untrace_disk()
    increment = root / "appendonlydir" / "appendonly.aof.2.incr.aof"
    disk = Disk()
    for record in trace_records(trace):
        if record[0] == "renamed" and record[3].endswith(b".manifest"):
            break
        disk.take(record)
    assert str(increment) in disk.synced


@pytest.mark.parametrize("has_links", [True, False])
def test_a_backup_has_the_files_that_are_in_two_directories(
    logged: Logged, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_links: bool
) -> None:
    """A backup has real files, not symlinks, even if the AOF is split over two directories.

    Regression: one file was backed up as a symlink, and its target was later deleted.
    """

    def refuse(*_: object) -> None:
        raise OSError(errno.EXDEV, "")

    if not has_links:
        monkeypatch.setattr(os, "link", refuse)
    (tmp_path / "new").mkdir()
    logged.begin_anew(tmp_path / "new")
    logged.do(logged.log.writer.drain())
    logged.begin_anew()  # as if the rewrite that moves the AOF had failed
    logged.do(logged.log.files.link(tmp_path / "backup", 1))
    copies = list((tmp_path / "backup" / "appendonlydir").glob("*.aof"))
    assert sorted(path.name for path in copies) == [
        "appendonly.aof.1.incr.aof",
        "appendonly.aof.2.incr.aof",
    ]
    for copy in copies:
        assert not copy.is_symlink()
        assert copy.read_bytes() == (logged.log.files.directory / copy.name).read_bytes()
    assert b"last" in (tmp_path / "backup/appendonlydir/appendonly.aof.2.incr.aof").read_bytes()


def test_what_a_killed_process_has_left_of_a_base_is_deleted(logged: Logged) -> None:
    before = sorted(logged.log.files.directory.iterdir())
    for ending in ("aof", "commands"):
        (logged.log.files.directory / f"temp-rewriteaof-bg-1.{ending}").touch()
    logged.log.rewrite.delete_unfinished()
    assert sorted(logged.log.files.directory.iterdir()) == before


def test_a_shard_that_cannot_load_its_log_again_ends(
    logged: Logged, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: the shard kept running without its data, and logged no further writes."""

    def leave(code: int) -> None:
        raise SystemExit(code)

    monkeypatch.setattr(os, "_exit", leave)
    logged.answered("SET", "a", 1)
    (logged.log.files.directory / logged.log.files.manifest.increments[0].name).unlink()
    with pytest.raises(SystemExit):
        logged.do(logged.log.reload())


@pytest.mark.parametrize("is_installed", [True, False])
def test_committing_a_manifest_that_is_gone(logged: Logged, is_installed: bool) -> None:
    """An AOF rewrite commits if its new manifest is already installed, but fails if it is lost."""
    logged.begin_anew()
    logged.log.rewrite.begin_base().write_bytes(b"base")
    logged.do(logged.log.rewrite.finish_base())
    (pending,) = logged.log.files.directory.glob("*.next")
    if is_installed:
        # The router does this on CONFIG SET appendonly no.
        pending.rename(pending.with_suffix(""))
        logged.do(logged.log.rewrite.commit_base())
        assert logged.log.files.manifest.base.name == "appendonly.aof.2.base.rdb"
    else:
        pending.unlink()
        with pytest.raises(FileNotFoundError):
            logged.do(logged.log.rewrite.commit_base())


def test_the_fsync_lag_counts_from_the_start_of_the_last_sync(
    logged: Logged, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`unsynced_ms` is measured from the start of the last completed fsync.

    Regression: it was measured from the fsync before that, and showed 1 to 2 s under steady writes.
    """
    now = 100.0
    monkeypatch.setattr("shards.durability.aof_writer.time", SimpleNamespace(monotonic=lambda: now))
    lags = []
    for _ in range(12):
        logged.log.cron()
        logged.end_syncs()
        assert logged.answered("INCR", "n")
        lags.append(logged.log.stats()["unsynced_ms"])
        now += 0.25
    # The cron run after a sync is the first to notice that it has ended.
    assert lags[5:] == [250, 500, 750, 1000, 250, 500, 750]
