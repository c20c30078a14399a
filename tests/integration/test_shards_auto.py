"""Tests `shards auto`, the mode in which the server chooses its own shard count.

It covers when the mode is on, what turns it off, and that it survives a restart.
"""

import os
import signal

import pytest

from actors.system.container import processors
from tests.support import processes
from tests.support.browsing import Browser
from tests.support.moving import Load
from tests.support.patience import until
from tests.support.replicas import await_info, await_sync, follow, full_syncs, info
from tests.support.resp_client import encode
from tests.support.servers import free_port
from tests.support.shapes import reshape, restart, shape_of, summary
from tests.support.shardctl import as_json, shardctl

pytestmark = pytest.mark.extended

OK = b"+OK\r\n"
AOF, RDB = ("--appendonly", "yes"), ("--save", "3600 1")


def call(server, *command):
    with server.client(60) as client:
        return client.call(*command)


def is_batch(server):
    policies = {os.sched_getscheduler(pid) for pid in server.shard_pids().values()}
    assert policies == {os.sched_getscheduler(server.worker_pids()[0])}
    return policies == {os.SCHED_BATCH}


@pytest.mark.parametrize("extra", [AOF, RDB, ()], ids=["aof", "rdb", "none"])
def test_new_data_splits_and_merges_and_a_restart_keeps_its_shape(own_server, extra):
    server = own_server(shards=0, workers=1, extra=(*extra, "--sched-batch", "auto"))
    assert summary(server) == ("auto", 1)
    call(server, "DEBUG", "POPULATE", 2000)
    if extra == AOF:
        call(server, "BGREWRITEAOF")  # POPULATE is not written to the AOF
    for count in (3, 1):
        with Load(server, seed=count):
            reshape(server, count)
        assert call(server, "CONFIG", "GET", "shards").endswith(b"\n%d\r\n" % count)
        assert is_batch(server) == (count + 1 > processors())
        digest = call(server, "DEBUG", "DIGEST")
        restart(server)
        assert summary(server) == ("auto", count)
        assert not extra or call(server, "DEBUG", "DIGEST") == digest
    assert "forced by DEBUG RESHAPE" in server.info("shards")


def test_status_says_what_holds_back_a_change(own_server):
    server = own_server(shards=0, workers=1)
    call(server, "DEBUG", "POPULATE", 100)
    call(server, "CONFIG", "SET", "rdb-key-save-delay", 1_000_000)
    call(server, "BGSAVE")
    until(lambda: shape_of(server)["outlook"].endswith("on hold: a save is in progress"))
    call(server, "FLUSHALL")  # cancels the save
    until(lambda: "on hold" not in shape_of(server)["outlook"])


def test_a_library_with_changed_variables_holds_back_the_split_but_causes_no_merge(own_server):
    server = own_server(shards=0, workers=1)
    library = """#!lua name=ids
        local last, step = 0, {1}
        redis.register_function('peek', function() return last + step[1] end)
        redis.register_function('next', function() last = last + step[1] return last end)"""
    call(server, "FUNCTION", "LOAD", library)
    assert call(server, "FCALL", "next", 1, "a") == b":1\r\n"
    assert b"library ids keeps state" in call(server, "DEBUG", "RESHAPE", 2)
    assert call(server, "FCALL", "next", 1, "b") == b":2\r\n"
    assert "library ids keeps state" in shape_of(server)["outlook"]
    call(server, "FUNCTION", "LOAD", "REPLACE", library)
    assert call(server, "FCALL", "peek", 1, "a") == b":1\r\n"
    reshape(server, 2)
    call(server, "FCALL", "next", 1, "a")
    reshape(server, 3)


def test_existing_data_keeps_its_count_until_it_opts_in(own_server):
    server = own_server(shards=3, workers=1, extra=RDB)
    assert b"shards auto is off" in call(server, "DEBUG", "RESHAPE", 1)
    restart(server, shards=0)
    assert summary(server) == ("fixed", 3)
    restart(server, shards="auto")
    assert summary(server) == ("auto", 3)
    restart(server, shards=0)
    assert summary(server) == ("auto", 3)
    restart(server, shards=2)
    restart(server, shards=0)
    assert summary(server) == ("fixed", 2)


def test_a_count_set_at_run_time_stays(own_server):
    server = own_server(shards=0, workers=1)
    assert call(server, "CONFIG", "SET", "shards", 1) == OK
    restart(server)
    assert summary(server) == ("fixed", 1)
    assert call(server, "CONFIG", "SET", "shards", "auto") == OK
    assert call(server, "CONFIG", "GET", "shards").endswith(b"\n1\r\n")
    restart(server)
    assert summary(server) == ("auto", 1)


@pytest.mark.skipif(processors() < 2, reason="one CPU never had a second shard")
@pytest.mark.parametrize("directive", [0, "auto"])
def test_a_move_starts_its_shard_and_turns_the_policy_off(own_server, directive):
    server = own_server(shards=directive, workers=1, extra=AOF)
    assert b"there is no shard 1000" in call(server, "SHARDIS", "MOVE", 1000, "0-99")
    assert b"slots must be" in call(server, "SHARDIS", "MOVE", 1, "20000")
    assert summary(server) == ("auto", 1)
    assert as_json(server, "move", "0-99", "--to", 1)[0]["slots_moved"] == 100
    assert "shards auto is off, because slots were placed by hand" in server.log()
    restart(server)
    assert summary(server) == ("manual", 2)
    assert "CONFIG SET shards auto" in shape_of(server)["outlook"]
    assert call(server, "CONFIG", "SET", "shards", "auto") == OK
    restart(server)
    until(lambda: summary(server)[0] == "auto")


@pytest.mark.skipif(processors() < 2, reason="one CPU never had a second shard")
def test_rebalance_starts_shards_and_says_that_the_policy_is_off(own_server):
    server = own_server(shards=0, workers=1)
    call(server, "DEBUG", "POPULATE", 2000)
    assert "1 shard (auto): " in shardctl(server, "status", "--sample", 0).stdout
    done = shardctl(server, "rebalance", "--yes")
    assert (done.returncode, "shardctl config set shards auto" in done.stderr) == (0, True), done
    status = as_json(server, "status", "--sample", 0)
    assert status["shape"]["mode"] == "manual"
    assert len(status["shards"]) == status["shape"]["max"]
    assert all(shard["keys"] for shard in status["shards"])


def test_config_rewrite_and_an_upgrade_keep_the_mode(own_server, tmp_path):
    (path := tmp_path / "a.conf").write_text("shards 2\n")
    server = own_server(shards=1, workers=1, extra=AOF)
    words = server.command()
    del words[words.index("--shards") : words.index("--shards") + 2]
    words.insert(words.index("router.main") + 1, str(path))
    server.command = lambda: words
    restart(server)
    assert call(server, "CONFIG", "SET", "shards", "auto") == OK
    reshape(server, 3)
    as_json(server, "upgrade")
    try:
        assert summary(server) == ("auto", 3)
        assert call(server, "CONFIG", "REWRITE") == OK
        assert path.read_text().startswith("shards auto\n")
    finally:
        os.kill(int(info(server, "server")["process_id"]), signal.SIGKILL)


@pytest.mark.parametrize("count", [3, 1], ids=["split", "merge"])
def test_a_resize_that_a_crash_interrupts_is_finished(own_server, count):
    server = own_server(shards=0, workers=1, extra=AOF)
    reshape(server, 2)
    call(server, "EVAL", "for i=1,30000 do redis.call('SET', 'k'..i, i) end", 0)
    digest = call(server, "DEBUG", "DIGEST")
    jobs = shape_of(server)["moves"]
    with server.client() as client:
        client.send(encode("DEBUG", "RESHAPE", count))
        until(lambda: shape_of(server)["moves"] not in (jobs, []))
        pids = server.pids()
        server.process.kill()
    server.process.wait()
    assert not processes.wait_gone(pids, 30)
    server.start()
    until(lambda: (found := shape_of(server))["shards"] == count and not found["obstacle"])
    assert call(server, "DEBUG", "DIGEST") == digest
    assert all(shard["keys"] for shard in as_json(server, "shards"))


def test_a_replica_takes_the_shape_and_the_key_groups_of_its_primary(own_server):
    options = {"shards": 0, "workers": 1, "extra": ("--repl-diskless-sync-delay", "0")}
    primary, replica = own_server(**options), own_server(**options)
    call(primary, "DEBUG", "POPULATE", 2000, "jobs:a")
    assert call(primary, "SHARDIS", "REGROUP", "jobs:", 2) == OK
    follow(replica, primary)
    for count in (3, 1):
        with Load(primary, seed=count):
            reshape(primary, count)
            until(lambda n=count: (one := shape_of(replica))["shards"] == n and not one["resizing"])
        await_sync(primary, replica)
        assert call(replica, "DEBUG", "DIGEST") == call(primary, "DEBUG", "DIGEST")
    assert b"jobs: 2" in call(replica, "CONFIG", "GET", "key-group")
    assert shape_of(replica)["reason"] == "its primary has 1 shard"
    assert full_syncs(primary) == 1


def test_a_restart_after_a_split_needs_no_full_sync(own_server):
    primary = own_server(shards=0, workers=1, extra=(*AOF, "--repl-diskless-sync-delay", "0"))
    replica = own_server(shards=1, workers=1)
    follow(replica, primary)
    reshape(primary, 2)
    call(primary, "MSET", "a", 1, "b", 2)
    await_sync(primary, replica)
    restart(primary)
    await_info(primary, "stats", sync_partial_ok=1, sync_full=0)


def test_metrics_count_the_decisions(own_server):
    port = free_port()
    server = own_server(shards=0, workers=1, extra=("--dashboard-port", str(port)))
    (browser := Browser(port)).wait()
    reshape(server, 2)
    call(server, "MSET", "a", 1, "b", 2)
    call(server, "RENAME", "a", "b")
    lines = browser.request("/metrics").body.decode().splitlines()
    assert {
        "shardis_shards 2.0",
        "shardis_shape_stuck 0.0",
        'shardis_shape_mode{mode="auto"} 1.0',
        'shardis_shape_decisions_total{decision="splits"} 1.0',
        "shardis_cross_shard_commands_total 2.0",
    } <= set(lines)
