"""Crashes while the AOF is being created, converted, replaced or disabled."""

import os
import signal
from contextlib import ExitStack

import pytest

from tests.support.durable import LOGGED, ours, started
from tests.support.faulty_disk import FaultyDisk
from tests.support.moving import move
from tests.support.patience import until
from tests.support.replicas import OK, await_info, call, follow, running
from tests.support.resp_client import bulk, encode

pytestmark = [pytest.mark.distributed, pytest.mark.safety, pytest.mark.usefixtures("ours_only")]
B, A = range(2)  # the shards of the keys b and a
SLOTS_AROUND_B = "3000-3500"
ALWAYS = "--appendfsync", "always"


@pytest.fixture
def data(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


@pytest.fixture
def disk(tmp_path):
    return FaultyDisk(tmp_path / "disk")


def server_on(data, *options, shards=2, workers=1):
    return ours(data, "--save", "", "--auto-unite", "no", *options, shards=shards, workers=workers)


def values(server, *keys):
    until(lambda: call(server, "MGET", *keys).startswith(b"*"))
    return [call(server, "GET", key) for key in keys]


def commit_without_redo(client, data):
    """Send a cross-shard transaction that crash recovery cannot run a second time.

    Return once its write to the key `a` is in the AOF, without reading EXEC's reply. `data` is the
    server's data directory.
    """
    # SPOP is random, so running these commands again could give a different result.
    writes = "SET b committed", "SADD {a}set x y", "SPOP {a}set", "SET a committed"
    commands = "MULTI", *writes, "CONFIG GET port", "DBSIZE"  # these rule out the fast paths
    client.pipeline([command.split() for command in commands])
    client.send(encode("EXEC"))
    logs = f"shard-{A}/appendonlydir/*.incr.aof"
    until(lambda: any(b"committed" in path.read_bytes() for path in data.glob(logs)))


def test_disabling_the_aof_before_a_doubt_is_recorded_loses_nothing(data, disk):
    server = disk.attach(server_on(data, *LOGGED, *ALWAYS, workers=2))
    with started(server), ExitStack() as stack:
        clients = {}
        while len(clients) < 2:
            client = stack.enter_context(server.client(60))
            clients[server.worker_of(client)] = client
        assert call(server, "MSET", "{a}old", 1, "{b}old", 1) == OK
        worker, shard = server.worker_pids()[0], server.shard_pids()[A]
        with disk.hung(f"shard-{A}"):
            commit_without_redo(clients[0], data)
            os.kill(worker, signal.SIGSTOP)
            os.kill(shard, signal.SIGKILL)
            until(lambda: "exited unexpectedly" in server.log())
        clients[1].call("CONFIG", "SET", "appendonly", "no")
        if worker in server.pids():  # the router kills it after a while
            os.kill(worker, signal.SIGCONT)
        until(lambda: "Reloading all shards" in server.log(200))
        assert values(server, "{a}old", "{b}old") == [bulk(b"1")] * 2
        assert len(set(values(server, "a", "b"))) == 1
        assert call(server, "CONFIG", "SET", "appendonly", "no") == OK


def test_a_doubt_that_no_aof_can_resolve_leaves_no_key_locked(data, disk):
    with started(disk.attach(server_on(data, *ALWAYS))) as server, server.client(60) as client:
        server.let_shards_crash_alone()
        assert client.call("MSET", "{a}old", 1, "{b}old", 1) == OK
        assert client.call("CONFIG", "SET", "rdb-key-save-delay", 10**8, "appendonly", "yes") == OK
        assert client.call("SET", "a", "synced") == OK
        shard = server.shard_pids()[A]
        with disk.hung(f"shard-{A}"):
            commit_without_redo(client, data)
            os.kill(shard, signal.SIGKILL)
            until(lambda: "exited unexpectedly" in server.log())
        assert values(server, "b", "{b}old") == [bulk(b"committed"), bulk(b"1")]


@pytest.mark.parametrize("shards", [2, 3])
def test_a_released_aof_survives_a_power_failure_during_its_first_slot_move(data, disk, shards):
    for shard, keys in ((B, "ab"), (A, "a")):  # a has moved, and left a copy behind
        log = data / f"shard-{shard}" / "appendonlydir"
        log.mkdir(parents=True)
        (log / "appendonly.aof.manifest").write_text(
            f"# shard {shard} of 2\nfile 1.incr.aof seq 1 type i\n"
        )
        writes = b"".join(encode("SET", key, shard) for key in keys)
        (log / "1.incr.aof").write_bytes(b"#ERA 1 boot no\r\n" + writes)
    (data / "shards.slots").write_text("shard 0 0-8191\nshard 1 8192-16383\n")
    server = disk.attach(server_on(data, *LOGGED, "--appendfsync", "no"))
    with started(server), disk.hung(".aof"):
        assert call(server, "SHARDIS", "MOVE", A, SLOTS_AROUND_B).startswith(b":")
        until(lambda: "dataset" in (data / "shards.slots").read_text())
        disk.cut_power(server, data)
    with started(server_on(data, *LOGGED, shards=shards)) as server:
        assert values(server, "a", "b") == [bulk(b"1"), bulk(b"0")]


@pytest.mark.logs_traceback
def test_the_aof_from_before_a_full_sync_survives_a_failed_rewrite_and_a_slot_move(data):
    server = server_on(data, *LOGGED, "--repl-diskless-load", "swapdb")
    obstacle = data / "shard-0/appendonlydir/appendonly.aof.2.base.rdb"
    with running(shards=1) as primary, started(server):
        assert call(server, "MSET", "a", "old", "b", "old") == OK
        obstacle.mkdir()
        follow(server, primary)
        await_info(server, "persistence", aof_last_bgrewrite_status="err")
        assert move(server, SLOTS_AROUND_B, A)["state"] == "done"
    obstacle.rmdir()
    with started(server_on(data, *LOGGED)) as server:
        assert values(server, "a", "b") == [bulk(b"old")] * 2


def test_no_write_is_accepted_before_the_initial_slot_map_is_stored(data, disk):
    server = disk.attach(server_on(data, *LOGGED))
    try:
        with disk.hung("shards.slots"):
            server.start(wait=False)
            until(lambda: any("shards.slots" in sync.path for sync in disk.syncs_in_flight()))
            for key in "ab":
                assert call(server, "SET", key, 1).startswith(b"-LOADING")
        until(lambda: call(server, "SET", "a", 1) == OK)
        assert (data / "shards.slots").exists()
    finally:
        server.kill()
