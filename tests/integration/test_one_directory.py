"""Tests that the server never loads inconsistent data from a damaged or copied data directory.

For example, the directory mixes files from two saves, or lacks a manifest. The server must either
load consistent data or refuse to start.
"""

from __future__ import annotations

import os
import shutil
import signal
import time
from pathlib import Path

import pytest

from tests.support.durable import LOGGED, ours, started
from tests.support.moving import move
from tests.support.patience import until
from tests.support.replicas import await_info, call, crash, follow, pid_of
from tests.support.resp_client import bulk
from tests.support.servers import ServerError
from tests.support.shardctl import as_json, shardctl
from tests.unit.shardctl.storage.test_replacing_data import contents, run

pytestmark = [pytest.mark.extended, pytest.mark.safety, pytest.mark.usefixtures("ours_only")]
OK = b"+OK\r\n"
MANIFEST = "appendonlydir/appendonly.aof.manifest"


@pytest.fixture
def data(tmp_path: Path) -> Path:
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


def serving(directory, *options, shards=2):
    return started(ours(directory, "--save", "", *options, shards=shards, workers=1))


def write(server, value):
    assert call(server, "MSET", "a", value, "b", value) == OK


def holds(server, value):
    return call(server, "MGET", "a", "b") == b"*2\r\n" + 2 * bulk(value.encode())


def test_snapshots_of_two_saves_never_load_together(data, tmp_path):
    with serving(data) as server:
        assert call(server, "SET", "a", "kept") == call(server, "SAVE") == OK
        first = (data / "shard-0/dump.rdb").read_bytes()
        assert call(server, "RENAME", "a", "b") == call(server, "SAVE") == OK
        assert run("export", tmp_path / "export.rdb", "--data", data).exit_code == 0
        assert "Warning" not in run("import", tmp_path / "export.rdb", tmp_path / "new").output
        (data / "shard-0/dump.rdb").write_bytes(first)
        assert "together" in shardctl(server, "doctor").stdout
        crash(server, "shard0")
        until(lambda: call(server, "GET", "b") == bulk(b"kept"))
    bare = shutil.copytree(data, tmp_path / "bare")
    (bare / "dump.rdb").unlink()
    with pytest.raises(ServerError, match=r"shard-0/dump\.rdb is shard 0"), serving(bare):
        pass
    with serving(data) as server:
        assert call(server, "GET", "b") == bulk(b"kept")
        assert f"Falling back to {data}/dump.rdb" in server.log(200)


@pytest.mark.parametrize("options", [(), LOGGED], ids=["snapshot", "aof"])
def test_an_archive_unpacked_in_place_after_a_slot_move_loads_whole(data, tmp_path, options):
    with serving(data, *options) as server:
        write(server, "archived")
        assert call(server, "SAVE") == OK
        server.stop()
    archive = shutil.copytree(data, tmp_path / "archive")
    with serving(data, *options) as server:
        move(server, "3000-3500", 1)
        write(server, "later")
        assert call(server, "SAVE") == OK
    shutil.copytree(archive, data, dirs_exist_ok=True)
    with serving(data, *options) as server:
        assert holds(server, "archived")


@pytest.mark.parametrize("shards", [1, 2])
def test_a_shard_waits_for_its_manifest_even_if_the_aof_is_switched_off(data, tmp_path, shards):
    manifest = data / ("shard-0" if shards > 1 else "") / MANIFEST
    with serving(data, *LOGGED, shards=shards) as server:
        server.let_shards_crash_alone()
        write(server, "logged")
        kept = manifest.rename(tmp_path / "manifest")
        os.kill(pid_of(server, "shard0"), signal.SIGKILL)
        until(lambda: f"{manifest} is missing" in server.log(200))
        assert call(server, "CONFIG", "SET", "appendonly", "no") == OK
        failures = server.log(1000).count("is missing")
        until(lambda: server.log(1000).count("is missing") > failures)
        kept.rename(manifest)
        until(lambda: holds(server, "logged"))
        write(server, "saved")
        assert call(server, "SAVE") == OK
        crash(server, "shard0")
        until(lambda: holds(server, "saved"))


def test_only_an_operator_gives_up_a_shard_without_a_manifest(data):
    with serving(data, *LOGGED) as server:
        write(server, "logged")
        (data / "shard-0" / MANIFEST).unlink()
        assert "BGREWRITEAOF" in shardctl(server, "restart", "shard", "0").stderr
        assert call(server, "BGREWRITEAOF").startswith(b"+")
        await_info(server, "persistence", aof_rewrite_in_progress=0)
        crash(server, "shard0")
        until(lambda: holds(server, "logged"))
        (data / "shard-0" / MANIFEST).unlink()
        os.kill(pid_of(server, "shard0"), signal.SIGKILL)
        until(lambda: call(server, "SHARDIS", "ACCEPT-LOSS") == OK)
        until(lambda: call(server, "GET", "b") == b"$-1\r\n")
        assert call(server, "GET", "a") == bulk(b"logged")
        assert b"logged" in b"".join(contents(data / "shard-0/appendonlydir.unloadable").values())
        write(server, "after")
        assert call(server, "WAITAOF", 1, 0, 0).startswith(b"*2\r\n:1")
    with serving(data, *LOGGED) as server:
        assert holds(server, "after")


@pytest.mark.parametrize(("shards", "newest"), [(1, "saved"), (2, "saved"), (2, "logged")])
def test_a_copy_after_a_kill_while_enabling_the_aof_loads_the_newest_data(
    data, tmp_path, shards, newest
):
    with serving(data, *LOGGED, shards=shards) as server:
        write(server, "first")
        assert call(server, "SAVE") == OK
        write(server, "logged")
        assert call(server, "CONFIG", "SET", "appendonly", "no") == OK
        if newest == "saved":
            write(server, "saved")
            assert call(server, "SAVE") == OK
        assert call(server, "CONFIG", "SET", "rdb-key-save-delay", 10**8, "appendonly", "yes") == OK
    copy = shutil.copytree(data, tmp_path / "copy")
    for path in copy.rglob("*.aof"):
        os.utime(path, (2**32, 2**32) if newest == "saved" else (1, 1))
    with serving(copy, *LOGGED, shards=shards) as server:
        assert holds(server, newest)


def test_bases_of_two_rewrites_never_load_together(data, tmp_path):
    with serving(data) as server:
        for value in ("first", "second"):
            write(server, value)
            assert call(server, "BGREWRITEAOF").startswith(b"+")
            await_info(server, "persistence", aof_rewrite_in_progress=0)
            shutil.copytree(data / "shard-0", tmp_path / value)
    assert run("doctor", "--data", data).exit_code == 0
    shutil.copytree(tmp_path / "first", data / "shard-0", dirs_exist_ok=True)
    with pytest.raises(ServerError, match="do not belong together"), serving(data, *LOGGED):
        pass


def test_testing_a_backup_leaves_production_alone(data, tmp_path):
    backup = tmp_path / "backup"
    with serving(data, *LOGGED, "--aof-timestamp-enabled", "yes") as server:
        write(server, "production")
        assert shardctl(server, "backup", backup).returncode == 0
        assert {path.stat().st_nlink for path in backup.rglob("*") if path.is_file()} == {1}
        assert call(server, "SAVE") == OK
        server.stop()
    exported = run("export", tmp_path / "all.rdb", "--data", data)
    assert (exported.exit_code, exported.stderr) == (0, "")
    late = run("restore", backup, tmp_path / "late", "--at", int(time.time()) + 60)
    assert "past the end of the backup" in late.stderr
    before = contents(backup)
    linked = shutil.copytree(backup, tmp_path / "linked", copy_function=os.link)
    with serving(linked, *LOGGED) as scratch:
        assert holds(scratch, "production")
        assert call(scratch, "FLUSHALL") == OK
    assert contents(backup) == before


def test_removing_a_shard_leaves_a_disabled_aof_whole(data):
    with serving(data, *LOGGED) as server:
        write(server, "logged")
        assert call(server, "CONFIG", "SET", "appendonly", "no") == OK
        as_json(server, "shards", "remove")
    with serving(data, *LOGGED) as server:
        assert holds(server, "logged")


def test_a_rewrite_with_the_aof_off_takes_the_slot_map_to_a_new_dir(data, tmp_path):
    (other := tmp_path / "other").mkdir()
    with serving(data, "--enable-protected-configs", "yes") as server:
        write(server, "moved")
        move(server, "3000-3500", 1)
        assert call(server, "CONFIG", "SET", "dir", str(other)) == OK
        assert call(server, "BGREWRITEAOF").startswith(b"+")
        await_info(server, "persistence", aof_rewrite_in_progress=0)
    with serving(other, *LOGGED) as server:
        assert holds(server, "moved")


def test_an_aof_disabled_right_after_a_full_sync_keeps_its_slot_map(data, tmp_path):
    (other := tmp_path / "primary").mkdir()
    with (
        serving(other, "--repl-diskless-sync-delay", "0", shards=1) as primary,
        serving(data, *LOGGED) as server,
    ):
        write(primary, "synced")
        write(server, "logged")
        assert call(server, "CONFIG", "SET", "rdb-key-save-delay", 10**8) == OK
        follow(server, primary)
        await_info(server, "persistence", aof_rewrite_in_progress=1, loading=0)
        assert call(server, "CONFIG", "SET", "appendonly", "no") == OK
        await_info(server, "persistence", aof_rewrite_in_progress=0)
        assert call(server, "CONFIG", "SET", "rdb-key-save-delay", 0) == OK
        move(server, "3000-3500", 1)
    with serving(data, *LOGGED) as server:
        assert holds(server, "logged")
