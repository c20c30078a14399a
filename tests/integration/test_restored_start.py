"""The next start loads what `shardctl restore` has written, with the AOF on or off."""

from __future__ import annotations

import itertools
import shutil
from random import Random

import pytest

from tests.integration.test_first_aof import OK, holds, write
from tests.support.backups import covered_second, following
from tests.support.durable import LOGGED, ours, started
from tests.support.faulty_disk import FaultyDisk
from tests.support.patience import until
from tests.support.replicas import await_info, call, crash, info
from tests.support.servers import ServerError
from tests.support.shardctl import shardctl
from tests.support.soak import scaled

pytestmark = [pytest.mark.extended, pytest.mark.safety]


def back_up(root, shards):
    """Return a copy of an AOF that holds "backup"."""
    (root / "source").mkdir()
    with started(ours(root / "source", *LOGGED, shards=shards, workers=1)) as server:
        write(server, b"backup")
        assert shardctl(server, "backup", root / "backup").returncode == 0
    return root / "backup"


def save_old(directory, *options, shards=1):
    directory.mkdir()
    with started(ours(directory, *options, shards=shards, workers=1)) as server:
        write(server, b"old")
        assert call(server, "SAVE") == OK
    return directory


def restore(backup, directory, *options):
    done = shardctl(None, "restore", backup, directory, *options)
    assert done.returncode == 0, done.stderr


@pytest.mark.sample(taken=2, served=1)
@pytest.mark.parametrize(("taken", "served"), [(1, 1), (2, 2), (2, 1), (1, 3), (2, "auto")])
def test_a_server_without_the_aof_loads_a_restore_once(tmp_path, taken, served):
    named = "--dbfilename", "mine.rdb"
    data = save_old(tmp_path / "data", *named, shards=2 if served == "auto" else served)
    restore(back_up(tmp_path, taken), data)
    with started(ours(data, *named, shards=served)) as server:
        assert holds(server, b"backup")
        state = info(server, "persistence")
        assert (state["aof_enabled"], "shardis_unloaded_data" in state) == ("0", False)
    with started(ours(data, *named, shards=served)) as server:
        assert holds(server, b"backup")
        write(server, b"later")
        assert call(server, "SAVE") == OK
    for options in (), LOGGED:
        with started(ours(data, *named, *options, shards=served)) as server:
            assert holds(server, b"later")
            assert "not loaded" not in server.log(1000)
    kept = min(data.glob("superseded-*"))
    with started(ours(kept, *named)) as server:
        assert holds(server, b"old")


def test_a_continuous_backup_restores_into_a_new_directory(tmp_path):
    (backups := tmp_path / "backups").mkdir()
    with started(ours(tmp_path)) as server, following(server.port, backups, tmp_path / "spool"):
        write(server, b"backup")
        covered_second(backups)
    restore(backups, tmp_path / "data")
    with started(ours(tmp_path / "data", shards=2)) as server:
        assert holds(server, b"backup")


def test_the_restored_data_survives_a_shard_crash_a_resize_and_enabling_the_aof(tmp_path):
    restore(back_up(tmp_path, 2), data := tmp_path / "data")
    with started(ours(data, shards=2)) as server:
        crash(server, "shard0")
        until(lambda: holds(server, b"backup"))
        until(lambda: call(server, "CONFIG", "SET", "shards", 3) == OK)
        await_info(server, "shards", shards=3, shape_resizing=0)
        assert call(server, "CONFIG", "SET", "appendonly", "yes") == OK
        write(server, b"later")
        with server.client(60) as client:
            assert client.call("SET", "e", 1) == OK
            assert client.call("WAITAOF", 1, 0, 0) == b"*2\r\n:1\r\n:0\r\n"
    with started(ours(data, *LOGGED, shards=3)) as server:
        assert holds(server, b"later")


def test_a_restore_replaces_a_damaged_snapshot_and_a_damaged_server(tmp_path):
    data = save_old(tmp_path / "data", shards=2)
    (data / "shards.manifest").write_text("shard nonsense\n")
    (data / "shardis-damaged").write_text("shard 0 crashed\n")
    restore(back_up(tmp_path, 1), data)
    with started(ours(data, shards=2)) as server:
        assert holds(server, b"backup")


def test_a_start_that_fails_does_not_use_up_the_restore(tmp_path):
    data = save_old(tmp_path / "data")
    restore(back_up(tmp_path, 1), data)
    incr = min(data.glob("appendonlydir/*.incr.aof"))
    hidden = incr.rename(tmp_path / "hidden")
    for options in LOGGED, ():
        with pytest.raises(ServerError, match="can't be read"), started(ours(data, *options)):
            pass
    hidden.rename(incr)
    with started(ours(data)) as server:
        assert holds(server, b"backup")


@pytest.mark.parametrize("options", [(), LOGGED])
def test_a_restore_under_other_names_is_refused_rather_than_skipped(tmp_path, options):
    restore(back_up(tmp_path, 2), data := tmp_path / "data")
    server = ours(data, "--appenddirname", "mine", *options)
    with pytest.raises(ServerError, match="has other names"), started(server):
        pass


@pytest.mark.parametrize("shards", [1, 2])
def test_a_power_failure_at_any_sync_of_that_start_keeps_the_restore(tmp_path, shards):
    original = save_old(tmp_path / "original", shards=shards)
    restore(back_up(tmp_path, 1), original)
    disk = FaultyDisk(tmp_path / "disk")
    disk.skip_real_syncs()
    for step in itertools.count(shards, scaled(9, 1)):
        data = shutil.copytree(original, tmp_path / str(step))
        disk.reboot()
        disk.set_delay(0.03)
        server = disk.attach(ours(data, shards=shards, workers=1))
        try:
            server.start(wait=False)
            until(lambda one=server, at=step: len(disk.syncs()) >= at or "Ready" in one.log())
            was_ready = "Ready" in server.log()
            disk.cut_power(server, data, Random(step))
        finally:
            server.kill()
        with started(ours(data, shards=shards, workers=1)) as server:
            assert holds(server, b"backup"), (step, server.log())
        if was_ready:
            break
    assert step > shards
