"""Tests that dump.rdb works as a backup of a server with several shards, as it does in Redis.

Each shard saves its own snapshot, and the server then merges them into dump.rdb. If a backup is
copied over dump.rdb, the next start must load it instead of the shards' snapshots.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

from tests.support import processes
from tests.support.durable import LOGGED, KeptOracle, digest, ours, started
from tests.support.migrations import run
from tests.support.patience import until
from tests.support.resp_client import bulk
from tests.support.servers import Server, ServerError, Shardis
from tests.support.shardctl import as_json, shardctl

pytestmark = [pytest.mark.extended, pytest.mark.safety, pytest.mark.usefixtures("ours_only")]

OK = b"+OK\r\n"
SECONDS_MAX = 60
SAVING = ("--save", "86400 1")
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"
KILLER = """
import os, runpy, sys
router, steps, arming = os.getpid(), [], sys.argv[1]
def hook(event, arguments):
    if event == "os.rename" and os.getpid() == router and os.path.exists(arming):
        steps.append(event)
        if len(steps) == os.path.getsize(arming):
            os.kill(router, 9)
sys.addaudithook(hook)
sys.argv = sys.argv[4:]
runpy.run_module("router.main", run_name="__main__")
"""


def call(server: Server, *words: str | bytes | int) -> bytes:
    with server.client(timeout=SECONDS_MAX) as client:
        return client.call(*words)


def sharded(directory: Path, *options: str, shards: int = 3) -> Shardis:
    """Return a server, not yet started, that keeps its data in `directory`.

    With three shards, key "b" is on shard 0, "c" on shard 1 and "a" on shard 2.
    """
    return ours(directory, *options, shards=shards, workers=1)


def write(server: Server, value: str) -> None:
    assert call(server, "MSET", "a", value, "b", value, "c", value) == OK


def value_of(server: Server) -> str:
    (value,) = set(run(server, "MGET a b c"))
    return value.decode()


def wait_for_save(server: Server) -> None:
    until(lambda: "rdb_bgsave_in_progress:0" in server.info("persistence"), SECONDS_MAX)


@contextlib.contextmanager
def redis_from(backup: Path) -> Iterator[Server]:
    folder = backup.parent.with_name(f"{backup.parent.name}-redis")
    folder.mkdir(exist_ok=True)
    shutil.copy(backup, folder / "dump.rdb")
    with started(KeptOracle(folder)) as redis:
        yield redis


def holds(backup: Path) -> str:
    with redis_from(backup) as redis:
        return value_of(redis)


def begin_large_save(server: Server) -> int:
    """Start a BGSAVE that runs until `rdb-key-save-delay` is reset.

    Return the pid of the process that merges the shards' snapshots into dump.rdb.
    """
    call(server, "CONFIG", "SET", "rdbcompression", "no", "rdb-key-save-delay", 2000)
    assert call(server, "DEBUG", "POPULATE", 20_000, "key", 2000) == OK
    assert call(server, "BGSAVE") == b"+Background saving started\r\n"

    def mergers() -> list[int]:
        return [pid for pid in server.pids() if " merger " in processes.command_line(pid)]

    until(lambda: bool(mergers()), SECONDS_MAX)
    return mergers()[0]


def test_bgsave_and_cp_make_a_backup_that_starts_redis(tmp_path: Path) -> None:
    with started(KeptOracle(tmp_path)) as redis:
        write(redis, "imported")
        assert call(redis, "SAVE") == OK
    with started(sharded(tmp_path)) as server:
        assert value_of(server) == "imported"
        with server.client() as client:
            client.call("FUNCTION", "LOAD", LIBRARY)
            for database in (12, 0):
                client.call("SELECT", database)
                for number in range(10):
                    client.call("HSET", f"bull:q{number}:1", "f", "v")  # in a key group
                    client.call("XADD", f"stream{number}", "1-1", "f", "v")
                    client.call("SET", f"timed{number}", "v", "EX", 10_000)
        begin_large_save(server)
        expected = digest(server)
        write(server, "after the snapshot point")
        call(server, "CONFIG", "SET", "rdb-key-save-delay", 0)
        wait_for_save(server)
        with redis_from(tmp_path / "dump.rdb") as redis:
            assert digest(redis) == expected
            assert call(redis, "FCALL", "one", 0) == b":1\r\n"
        call(server, "CONFIG", "SET", "save", "86400 1")
        assert call(server, "FLUSHALL") == OK
        with redis_from(tmp_path / "dump.rdb") as redis:
            assert call(redis, "DBSIZE") == b":0\r\n"
        write(server, "at shutdown")
        server.stop()
    assert holds(tmp_path / "dump.rdb") == "at shutdown"
    assert not list(tmp_path.rglob("temp-*"))


def test_no_merger_and_no_temporary_file_outlasts_a_save(tmp_path: Path) -> None:
    with started(sharded(tmp_path, "--rdbcompression", "no")) as server:
        pids = set(server.pids())
        assert call(server, "DEBUG", "POPULATE", 5000, "key", 2000) == OK
        for value in ("first", "second", "third"):
            write(server, value)
            assert call(server, "SAVE") == OK
        assert holds(tmp_path / "dump.rdb") == "third"
        until(lambda: set(server.pids()) == pids, SECONDS_MAX)
        assert not list(tmp_path.rglob("temp-*"))


def test_a_backup_copied_to_dump_rdb_is_loaded_and_the_old_data_is_kept(tmp_path: Path) -> None:
    dump, backup = tmp_path / "dump.rdb", tmp_path / "backup"
    with started(sharded(tmp_path, *SAVING, *LOGGED)) as server:
        write(server, "old")
        assert call(server, "SAVE") == OK
        shutil.copy(dump, backup)
        write(server, "new")
        server.stop()
    dump.write_bytes(backup.read_bytes()[:-12])
    with pytest.raises(ServerError), started(sharded(tmp_path)):
        pass
    assert not list(tmp_path.glob("superseded-*")), "a file that cannot load replaces nothing"
    shutil.copy(backup, dump)
    with started(sharded(tmp_path, *LOGGED)) as server:
        assert "shardis_unloaded_data:rdb" in server.info("persistence")
    (kept,) = tmp_path.glob("superseded-*")
    assert dump.read_bytes() == (kept / "dump.rdb").read_bytes() == backup.read_bytes()
    shutil.rmtree(kept)
    with started(sharded(tmp_path, shards=2)) as server:
        assert value_of(server) == "old"
        assert f"Loading {dump} instead" in server.log(200)
        os.kill(server.shard_pids()[0], signal.SIGKILL)
        until(lambda: call(server, "GET", "b") == bulk(b"old"), SECONDS_MAX)
        write(server, "third")
        assert call(server, "SAVE") == OK
        shutil.copy(backup, dump)
        assert call(server, "DEBUG", "RELOAD", "NOSAVE") == OK
        assert value_of(server) == "old"
    with started(sharded(min(tmp_path.glob("superseded-*")))) as server:
        assert value_of(server) == "new"


def test_the_copy_is_the_way_out_of_corrupt_or_missing_shard_files(tmp_path: Path) -> None:
    data = tmp_path / "data"
    data.mkdir()
    with started(sharded(data)) as server:
        write(server, "saved")
        assert call(server, "SAVE") == OK
    missing = shutil.copytree(data, tmp_path / "missing")
    (missing / "shard-1/dump.rdb").unlink()
    os.truncate(data / "shard-1/dump.rdb", 30)
    log = tmp_path / "log"
    with pytest.raises(ServerError), started(sharded(data, "--logfile", str(log))):
        pass
    assert f"{data}/dump.rdb is a complete copy" in log.read_text()
    assert f"move {data}/shards.manifest and {data}/shard-*/dump.rdb" in log.read_text()
    for path in (data / "shards.manifest", *data.glob("shard-*/dump.rdb")):
        path.unlink()
    for directory in (data, missing):
        with started(sharded(directory)) as server:
            assert value_of(server) == "saved"


def test_a_failed_merge_holds_lastsave_back_and_blocks_nothing(tmp_path: Path) -> None:
    dump = tmp_path / "dump.rdb"
    with started(sharded(tmp_path, *SAVING)) as server:
        write(server, "old")
        assert call(server, "SAVE") == OK
        before = call(server, "LASTSAVE")
        until(lambda: time.time() >= int(before[1:]) + 1, SECONDS_MAX)
        os.kill(begin_large_save(server), signal.SIGKILL)
        call(server, "CONFIG", "SET", "rdb-key-save-delay", 0)
        wait_for_save(server)
        full = tmp_path / f"temp-merged-{server.pid}.rdb"
        full.mkdir()
        assert "rdb_last_bgsave_status:err" in server.info("persistence")
        assert call(server, "FLUSHALL") == OK
        write(server, "new")
        assert call(server, "SAVE").startswith(b"-ERR The shards saved the DB, but")
        assert call(server, "LASTSAVE") == before
        assert "not a current backup" in str(as_json(server, "doctor", code=1))
        assert shardctl(server, "export", tmp_path / "export.rdb").returncode == 0
        write(server, "last")
        server.stop()
    assert holds(dump) == "old"
    full.rmdir()
    copied = shutil.copytree(tmp_path, tmp_path / "copied", copy_function=shutil.copy)
    with started(sharded(copied)) as server:
        assert value_of(server) == "last"
        until(lambda: "Merged the shards" in server.log(200), SECONDS_MAX)
    assert holds(copied / "dump.rdb") == "last"


def test_the_copy_can_be_turned_off_and_follows_the_configuration(tmp_path: Path) -> None:
    dump = tmp_path / "dump.rdb"
    with started(sharded(tmp_path, "--enable-protected-configs", "yes", shards=1)) as server:
        write(server, "one shard")
        assert call(server, "SAVE") == OK
        assert call(server, "CONFIG", "SET", "rdb-merged-copy", "no") == OK
        assert call(server, "SAVE") == OK
        single = dump.read_bytes()
        assert call(server, "CONFIG", "SET", "shards", 2) == OK
        write(server, "two shards")
        assert call(server, "SAVE") == OK
        assert not dump.exists()
        assert [path.read_bytes() for path in tmp_path.glob("superseded-*/*")] == [single]
        assert call(server, "CONFIG", "SET", "rdb-merged-copy", "yes") == OK
        until(dump.exists, SECONDS_MAX)
        other = tmp_path / "other"
        other.mkdir()
        write(server, "elsewhere")
        assert call(server, "CONFIG", "SET", "dir", str(other), "dbfilename", "x y.rdb") == OK
        assert call(server, "SAVE") == OK
        assert holds(other / "x y.rdb") == "elsewhere"
        assert call(server, "CONFIG", "SET", "rdb-merged-copy", "no") == OK
        assert not list(other.glob("*.rdb"))
        assert not list(other.glob("superseded-*"))
    assert holds(dump) == "two shards"


@pytest.mark.parametrize("keys", [0, 10_000], ids=["merged by the router", "merged by a child"])
def test_kill_9_before_each_rename_of_a_save(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, keys: int
) -> None:
    """A kill at any rename during SAVE leaves either all of the old data or all of the new.

    tests/unit/persistence/files/test_merged_copy.py covers more crash points and initial states.
    """
    data, killer, arming = tmp_path / "data", tmp_path / "killer.py", tmp_path / "arming"
    data.mkdir()
    killer.write_text(KILLER)
    monkeypatch.setenv("SHARDIS_TEST_WRAPPER", f"{sys.executable} {killer} {arming}")
    for step in count(1):
        with started(sharded(data, "--rdbcompression", "no", shards=2)) as server:
            if step > 1:  # the first rename, that of the manifest, is the commit point
                assert value_of(server) == (f"step {step - 1}" if step > 2 else "before")
            assert call(server, "DEBUG", "POPULATE", keys, "key", 2000) == OK
            write(server, "before")
            assert call(server, "SAVE") == OK
            write(server, f"step {step}")
            arming.write_bytes(bytes(step))
            with server.client() as client:
                client.send(b"SAVE\r\nQUIT\r\n")
                with contextlib.suppress(ConnectionResetError):
                    if client.read_to_end().startswith(OK):
                        break
            arming.unlink()
    assert step == 7
    assert not list(data.glob("superseded-*"))
