"""A start with `appendonly yes` loads a snapshot that is the only or the newest data."""

from __future__ import annotations

import itertools
import shutil
from random import Random

import pytest

from tests.support.durable import LOGGED, KeptOracle, digest, ours, started
from tests.support.faulty_disk import FaultyDisk
from tests.support.patience import until
from tests.support.replicas import await_info, call, info
from tests.support.shardctl import shardctl
from tests.support.soak import scaled

pytestmark = [pytest.mark.extended, pytest.mark.safety]

OK = b"+OK\r\n"
KEYS = "abcd"
SHARDS = pytest.mark.parametrize("shards", [1, 2])


def write(server, value):
    assert call(server, "MSET", *(word for key in KEYS for word in (key, value))) == OK


def holds(server, value):
    return call(server, "MGET", *KEYS) == b"*4\r\n" + b"$%d\r\n%b\r\n" % (len(value), value) * 4


def save_alone(directory, shards):
    """Leave a snapshot of "new", and no AOF."""
    with started(ours(directory, shards=shards)) as server:
        write(server, b"new")
        assert call(server, "SAVE") == OK


def save_after_aof(directory, shards):
    """Leave an AOF of "old", and a later snapshot of "new"."""
    with started(ours(directory, *LOGGED, shards=shards)) as server:
        write(server, b"old")
        assert call(server, "CONFIG", "SET", "appendonly", "no") == OK
        write(server, b"new")
        assert call(server, "SAVE") == OK


SAVES = pytest.mark.parametrize("save", [save_alone, save_after_aof])


@SHARDS
def test_a_snapshot_of_redis_is_in_the_aof_before_the_first_reply(tmp_path, shards):
    with started(KeptOracle(tmp_path)) as redis:
        write(redis, b"redis")
        assert call(redis, "SAVE") == OK
    original = (tmp_path / "dump.rdb").read_bytes()
    with started(ours(tmp_path, *LOGGED, shards=shards)) as server:
        assert call(server, "SET", "e", "acknowledged") == OK
        assert holds(server, b"redis")
        assert "shardis_unloaded_data" not in info(server, "persistence")
        expected = digest(server)
    assert (tmp_path / "dump.rdb").read_bytes() == original
    with started(ours(tmp_path, *LOGGED, shards=shards)) as server:
        assert digest(server) == expected
        assert "was not loaded" not in server.log(1000)
    (tmp_path / "dump.rdb").unlink()
    with started(ours(tmp_path, *LOGGED, shards=shards)) as server:
        assert digest(server) == expected


@SAVES
@pytest.mark.parametrize(("before", "after"), [(1, 1), (2, 2), (2, 1), (1, 3)])
def test_the_newest_snapshot_loads_once_and_the_aof_takes_over(tmp_path, save, before, after):
    save(tmp_path, before)
    with started(ours(tmp_path, *LOGGED, shards=after)) as server:
        assert holds(server, b"new")
        write(server, b"newer")
    with started(ours(tmp_path, *LOGGED, shards=after)) as server:
        assert holds(server, b"newer")
    kept = list(tmp_path.glob("superseded-*"))
    assert len(kept) == (save is save_after_aof)
    for folder in kept:
        with started(ours(folder, *LOGGED, shards=before)) as server:
            assert holds(server, b"old")


@SHARDS
def test_an_aof_that_a_start_skipped_outranks_the_snapshot_of_that_run(tmp_path, shards):
    with started(ours(tmp_path, *LOGGED, shards=shards)) as server:
        write(server, b"logged")
    with started(ours(tmp_path, shards=shards)) as server:
        write(server, b"mistake")
        assert call(server, "SAVE") == OK
    for _ in range(2):  # the first start deletes the copy in skipped-aof-*
        with started(ours(tmp_path, *LOGGED, shards=shards)) as server:
            assert holds(server, b"logged")
    (kept,) = tmp_path.glob("superseded-*")
    with started(ours(kept, shards=shards)) as server:
        assert holds(server, b"mistake")


@SHARDS
def test_a_snapshot_taken_beside_an_aof_loads_only_in_another_directory(tmp_path, shards):
    (data := tmp_path / "data").mkdir()
    (other := tmp_path / "other").mkdir()
    with started(ours(data, *LOGGED, shards=shards)) as server:
        write(server, b"saved")
        assert call(server, "SAVE") == OK
    shutil.copy(data / "dump.rdb", other)
    for log in list(data.rglob("appendonlydir")):
        shutil.rmtree(log, ignore_errors=True)
    with started(ours(data, *LOGGED, shards=shards)) as server:
        assert call(server, "DBSIZE") == b":0\r\n"
        assert info(server, "persistence")["shardis_unloaded_data"] == "rdb"
    with started(ours(data, *LOGGED, shards=shards)) as server:
        assert call(server, "DBSIZE") == b":0\r\n"
    with started(ours(other, *LOGGED, shards=shards)) as server:
        assert holds(server, b"saved")


@SHARDS
@pytest.mark.parametrize("writer", [KeptOracle, ours])
def test_a_snapshot_that_is_copied_beside_an_unused_aof_is_kept(tmp_path, shards, writer):
    (data := tmp_path / "data").mkdir()
    with started(writer(tmp_path, *LOGGED)) as other:
        write(other, b"copied")
        assert call(other, "SAVE") == OK
    with started(ours(data, *LOGGED, shards=shards)) as server:
        assert call(server, "SAVE") == OK
    shutil.copy(tmp_path / "dump.rdb", data)
    with started(ours(data, *LOGGED, shards=shards)) as server:
        assert info(server, "persistence")["shardis_unloaded_data"] == "rdb"
        assert call(server, "SAVE") == OK
    (kept,) = data.glob("superseded-*/dump.rdb")
    assert shardctl(None, "import", kept, data, "--force").returncode == 0
    with started(ours(data, *LOGGED, shards=shards)) as server:
        assert holds(server, b"copied")


@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_an_aof_that_begins_after_a_flush_does_not_bring_the_snapshot_back(tmp_path, preamble):
    save_alone(tmp_path, 1)
    with started(ours(tmp_path, "--aof-use-rdb-preamble", preamble)) as server:
        assert call(server, "FLUSHALL") == call(server, "CONFIG", "SET", "appendonly", "yes") == OK
        await_info(server, "persistence", aof_rewrites=1, aof_rewrite_in_progress=0)
    for shards in 1, 2, 2:
        with started(ours(tmp_path, *LOGGED, shards=shards)) as server:
            assert call(server, "DBSIZE") == b":0\r\n"


@SHARDS
def test_a_forced_import_sets_the_aof_aside(tmp_path, shards):
    (data := tmp_path / "data").mkdir()
    with started(ours(data, *LOGGED, shards=shards)) as server:
        write(server, b"monday")
        assert shardctl(server, "export", tmp_path / "monday.rdb").returncode == 0
        write(server, b"tuesday")
    done = shardctl(None, "import", tmp_path / "monday.rdb", data, "--force")
    (kept,) = data.glob("superseded-*")
    assert (done.returncode, done.stderr, str(kept) in done.stdout) == (0, "", True)
    for _ in range(2):
        with started(ours(data, *LOGGED, shards=shards)) as server:
            assert holds(server, b"monday")
            assert "not loaded" not in server.log(1000)
    assert shardctl(None, "restore", kept, data, "--force").returncode == 0
    with started(ours(data, *LOGGED, shards=shards)) as server:
        assert holds(server, b"tuesday")


@SAVES
def test_clients_wait_for_a_slow_first_aof_and_sigterm_does_not(tmp_path, save):
    (data := tmp_path / "data").mkdir()
    save(data, 2)
    disk = FaultyDisk(tmp_path / "disk")
    server = disk.attach(ours(data, *LOGGED, shards=2))
    try:
        with disk.hung("data/shard-0/appendonlydir"):
            server.start(wait=False)
            until(lambda: any("data/shard-0/app" in one.path for one in disk.syncs_in_flight()))
            assert call(server, "SET", "a", "unlogged").startswith(b"-LOADING")
            server.process.terminate()
            until(lambda: "User requested shutdown" in server.log(1000))
        assert server.ends_within(30)
        assert (server.process.returncode, "can't exit" in server.log(1000)) == (0, False)
    finally:
        server.kill()
    with started(ours(data, *LOGGED, shards=2)) as server:
        assert holds(server, b"new")


@SAVES
@SHARDS
def test_a_power_failure_at_any_sync_of_that_start_loses_nothing(tmp_path, save, shards):
    (original := tmp_path / "original").mkdir()
    save(original, shards)
    disk, stride = FaultyDisk(tmp_path / "disk"), scaled(9, 1)
    disk.skip_real_syncs()
    for step in itertools.count(shards, stride):
        data = shutil.copytree(original, tmp_path / str(step))
        disk.reboot()
        disk.set_delay(0.03)
        server = disk.attach(ours(data, *LOGGED, shards=shards, workers=1))
        try:
            server.start(wait=False)
            until(lambda one=server, at=step: len(disk.syncs()) >= at or "Ready" in one.log())
            was_ready = "Ready" in server.log()
            disk.cut_power(server, data, Random(step))
        finally:
            server.kill()
        with started(ours(data, *LOGGED, shards=shards, workers=1)) as server:
            assert holds(server, b"new"), (step, server.log())
        if was_ready:
            break
    assert step > shards
