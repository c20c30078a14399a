"""As in Redis, the data directory can be renamed while the server runs."""

import os
import signal

import pytest

from persistence.files.layout import MANIFEST
from tests.integration.test_merged_copy import begin_large_save
from tests.support.durable import LOGGED, digest, ours, started
from tests.support.faulty_disk import HUNG_SECONDS, FaultyDisk
from tests.support.patience import until
from tests.support.replicas import OK, PROMPT, await_info, call, follow, info, running

pytestmark = [pytest.mark.extended, pytest.mark.safety, pytest.mark.usefixtures("ours_only")]


def assert_finishes(server):
    await_info(server, "persistence", rdb_bgsave_in_progress=0, aof_rewrite_in_progress=0)
    fields = info(server, "persistence")
    assert fields["rdb_last_bgsave_status"] == fields["aof_last_bgrewrite_status"] == "ok"


@pytest.mark.parametrize(("shards", "options"), [(1, ()), (2, ()), (2, LOGGED)])
def test_saves_rewrites_and_restarts_follow_a_rename(tmp_path, shards, options):
    def rename():
        """Rename the data directory, and create an empty one under its old name.

        The test checks at the end that the server wrote nothing to the empty one.
        """
        nonlocal data
        left.append(data)
        data = data.rename(tmp_path / f"data{len(left)}")
        left[-1].mkdir()

    (data := tmp_path / "data").mkdir()
    left = []
    options += (*PROMPT, "--logfile", "log", "--save", "86400 1", "--repl-diskless-sync", "no")
    with started(ours(data, *options, shards=shards, workers=1)) as server:
        for command in ("BGREWRITEAOF", "SAVE"):
            call(server, "MSET", "a", command, "b", command)
            rename()
            assert call(server, command).startswith(b"+")
            assert_finishes(server)
        assert bytes(data) in call(server, "CONFIG", "GET", "dir")
        victim = server.shard_pids()[0]
        rename()
        os.kill(victim, signal.SIGKILL)
        until(lambda: "shard 0 is ready again" in (data / "log").read_text())
        until(lambda: call(server, "MGET", "a", "b").count(b"SAVE") == 2)
        with running(shards=1) as replica:
            follow(replica, server)
        assert call(server, "MSET", "a", "last", "b", "last") == OK
        rename()
        server.stop()
    assert [path for old in left for path in old.iterdir()] == []
    with started(ours(data, *options, shards=shards, workers=1)) as server:
        assert call(server, "MGET", "a", "b").count(b"last") == 2


def test_a_save_and_a_rewrite_in_flight_follow_the_rename_of_a_parent(tmp_path):
    (tmp_path / "first/data").mkdir(parents=True)
    with started(ours(tmp_path / "first/data", *LOGGED, shards=2, workers=1)) as server:
        begin_large_save(server)
        (tmp_path / "first").rename(tmp_path / "second")
        call(server, "CONFIG", "SET", "rdb-key-save-delay", 0)
        assert_finishes(server)
        call(server, "CONFIG", "SET", "rdb-key-save-delay", 2000)
        call(server, "BGREWRITEAOF")
        (tmp_path / "second").rename(tmp_path / "third")
        call(server, "CONFIG", "SET", "rdb-key-save-delay", 0)
        assert_finishes(server)
        expected = digest(server)
        server.stop()
    assert (tmp_path / "third/data/dump.rdb").exists()
    with started(ours(tmp_path / "third/data", *LOGGED, shards=2, workers=1)) as server:
        assert digest(server) == expected


@pytest.mark.parametrize("step", ["commit", "merge"])
def test_a_rename_between_the_steps_of_a_save(tmp_path, step):
    disk, manifest = FaultyDisk(tmp_path / "disk"), f"temp-{MANIFEST}"
    (data := tmp_path / "data").mkdir()
    syncs = [manifest] if step == "commit" else [manifest, "shard-1", manifest]
    with started(disk.attach(ours(data, shards=2, workers=1))) as server:
        call(server, "MSET", "a", "saved", "b", "saved")
        disk.set_delay(HUNG_SECONDS, manifest)
        assert call(server, "BGSAVE").startswith(b"+")
        for name in syncs:
            disk.set_delay(HUNG_SECONDS, name)
            until(lambda name=name: any(name in sync.path for sync in disk.syncs_in_flight()))
        data = data.rename(tmp_path / "renamed")
        disk.set_delay(0)
        assert_finishes(server)
        assert (data / "dump.rdb").exists()
    with started(ours(data, shards=2, workers=1)) as server:
        assert call(server, "MGET", "a", "b").count(b"saved") == 2
