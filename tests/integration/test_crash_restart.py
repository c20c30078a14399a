"""A shard that crashes without a complete AOF takes the whole server back to its files."""

from __future__ import annotations

import errno
import os
import shutil
import signal
import time

import pytest

from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import OK, await_info, call, crash, info, pid_of, running
from tests.support.resp_client import bulk, encode
from tests.support.shardctl import shardctl

pytestmark = pytest.mark.long
TRANSFER = [("MULTI",), ("DECRBY", "a", 30), ("INCRBY", "b", 30), ("EXEC",)]


def run_id(server):
    return info(server, "server")["run_id"]


def reload(server, name="shard0"):
    before = run_id(server)
    os.kill(pid_of(server, name), signal.SIGKILL)
    until(lambda: run_id(server) != before)
    server.wait_until_loaded()


def balances(server):
    return [int(one) for one in call(server, "MGET", "a", "b").split()[2::2]]


def transfer(server):
    assert call(server, "MSET", "a", 100, "b", 0) == OK
    assert call(server, "SAVE") == OK
    with server.client() as client:
        assert client.pipeline(TRANSFER)[-1] == b"*2\r\n:70\r\n:30\r\n"


@pytest.mark.sample
def test_the_holder_of_a_lost_lock_is_disconnected():
    with running(shards=1) as server, server.client() as holder, server.client() as listener:
        assert call(server, "SAVE") == OK
        saved_at = int(call(server, "LASTSAVE")[1:])
        assert holder.call("SET", "lock", "mine", "NX") == OK
        listener.call("SUBSCRIBE", "news")
        reload(server)
        assert holder.read_to_end() == listener.read_to_end() == b""
        assert call(server, "EXISTS", "lock") == b":0\r\n"
        health = info(server, "health")
        assert health["data_losses"] == "1"
        assert saved_at - 1 <= int(health["last_data_loss_since"]) <= saved_at
        assert saved_at <= int(health["last_data_loss_time"]) <= time.time()


@pytest.mark.sample
def test_all_shards_load_one_snapshot_and_run_time_settings_stay():
    with running() as server:
        assert call(server, "ACL", "SETUSER", "app", "on", ">secret", "+ping") == OK
        assert call(server, "CONFIG", "SET", "maxmemory-samples", 7) == OK
        for name in "shard0", "shard1":
            transfer(server)
            digest = call(server, "SCRIPT", "LOAD", "return 1").split()[1]
            call(server, "FUNCTION", "LOAD", "#!lua name=new\nredis.register_function('f', type)")
            reload(server, name)
            assert balances(server) == [100, 0]
            assert call(server, "EVALSHA", digest, 0).startswith(b"-NOSCRIPT")
            assert call(server, "FUNCTION", "LIST") == b"*0\r\n"
        assert call(server, "AUTH", "app", "secret") == OK
        assert call(server, "CONFIG", "GET", "maxmemory-samples").endswith(bulk(b"7"))
        processes = info(server, "shards") | info(server, "workers")
        assert [name for name, text in processes.items() if "restarts=1" in text] == [
            "shard0",
            "shard1",
        ]


def test_without_a_snapshot_the_server_empties():
    with running() as server:
        assert call(server, "MSET", "a", 1, "b", 2) == OK
        reload(server)
        assert call(server, "DBSIZE") == b":0\r\n"


def test_a_slow_reload_refuses_all_keys_and_survives_another_crash():
    with running() as server:
        assert call(server, "DEBUG", "POPULATE", 100, "{a}") == OK
        transfer(server)
        assert call(server, "CONFIG", "SET", "key-load-delay", 20_000) == OK
        before = run_id(server)
        os.kill(pid_of(server, "shard0"), signal.SIGKILL)
        until(lambda: run_id(server) != before)
        assert call(server, "GET", "b").startswith(b"-LOADING")
        assert info(server, "persistence")["loading"] == "1"
        crash(server, "shard0")
        server.wait_until_loaded()
        assert balances(server) == [100, 0]
        assert info(server, "health")["data_losses"] == "1"


def test_a_shutdown_during_the_reload_keeps_the_snapshot():
    with running("--save", "3600 1") as server:
        assert call(server, "DEBUG", "POPULATE", 100, "{a}") == OK
        transfer(server)
        assert call(server, "CONFIG", "SET", "key-load-delay", 50_000) == OK
        before = run_id(server)
        os.kill(pid_of(server, "shard0"), signal.SIGKILL)
        until(lambda: run_id(server) != before)
        server.process.terminate()
        assert server.process.wait(30) == 0
        server.start()
        server.wait_until_loaded()
        assert (balances(server), call(server, "DBSIZE")) == ([100, 0], b":102\r\n")


def test_a_crash_during_the_first_aof_rewrite_reloads_the_snapshot():
    with running() as server:
        assert call(server, "DEBUG", "POPULATE", 100) == OK
        transfer(server)
        assert call(server, "CONFIG", "SET", "rdb-key-save-delay", 100_000) == OK
        assert call(server, "CONFIG", "SET", "appendonly", "yes") == OK
        reload(server)
        assert balances(server) == [100, 0]
        assert call(server, "CONFIG", "SET", "rdb-key-save-delay", 0) == OK
        assert call(server, "WAITAOF", 1, 0, 0).startswith(b"*2\r\n:1")
        transfer(server)
        before = run_id(server)
        crash(server, "shard1")
        assert (balances(server), run_id(server)) == ([70, 30], before)


@pytest.mark.parametrize(
    ("options", "expected"),
    [(("--appendonly", "yes"), [70, 30]), (("--shard-loss-policy", "continue"), [70, 0])],
)
def test_the_other_shards_go_on_with_the_aof_or_on_request(options, expected):
    with running(*options) as server, server.client() as client:
        transfer(server)
        before = run_id(server)
        crash(server, "shard0")
        assert client.call("PING") == b"+PONG\r\n"
        assert (balances(server), run_id(server)) == (expected, before)
        assert info(server, "health")["data_losses"] == str(int(expected != [70, 30]))


def test_a_planned_restart_and_a_shard_without_slots_lose_nothing():
    with running() as server, server.client() as client:
        transfer(server)
        before, pid = run_id(server), pid_of(server, "shard0")
        assert not call(server, "SHARDIS", "RESTART", 1, "shard 0").startswith(b"-")
        until(lambda: pid_of(server, "shard0") != pid)
        assert not call(server, "SHARDIS", "MOVE", 0, "0-16383").startswith(b"-")
        until(lambda: ",slots=0" in info(server, "shards")["shard1"])
        crash(server, "shard1")
        client.send(encode("PING"))
        assert client.read_reply() == b"+PONG\r\n"
        assert (balances(server), run_id(server)) == ([70, 30], before)


@pytest.mark.parametrize(
    ("saved", "crashed", "is_finished"), [(1, 3, True), (3, 1, True), (1, 2, False), (3, 1, False)]
)
def test_a_snapshot_from_before_a_resize_loads_whole(saved, crashed, is_finished):
    with running("--save", "3600 1", shards=0) as server, server.client(60) as client:
        assert saved == 1 or client.call("DEBUG", "RESHAPE", saved) == OK
        assert client.call("DEBUG", "POPULATE", 100_000) == OK
        assert client.call("SAVE") == OK
        digest = client.call("DEBUG", "DIGEST")
        assert client.call("MSET", "a", 1, "b", 2) == OK
        slots = info(server, "shards")["shard0"].partition(",slots=")[2].split(",")[0]
        client.send(encode("DEBUG", "RESHAPE", crashed))
        if is_finished:
            assert client.read_reply() == OK
        else:
            until(lambda: f",slots={slots}," not in info(server, "shards")["shard0"] + ",")
        reload(server)
        assert call(server, "DEBUG", "DIGEST") == digest


def test_a_crash_during_a_save_returns_to_the_one_before():
    with running() as server:
        assert call(server, "DEBUG", "POPULATE", 100, "{a}") == OK
        transfer(server)
        assert call(server, "CONFIG", "SET", "rdb-key-save-delay", 100_000) == OK
        assert call(server, "BGSAVE").startswith(b"+")
        reload(server, "shard1")
        assert balances(server) == [100, 0]
        assert call(server, "CONFIG", "SET", "rdb-key-save-delay", 0) == OK
        until(lambda: call(server, "SAVE") == OK)


def test_a_crash_after_a_failed_aof_write_recovers_all_shards_together(tmp_path, monkeypatch):
    monkeypatch.setenv("SHARDIS_DISK_TRACE", str(tmp_path))
    with running("--appendonly", "yes") as server, server.client() as client:
        assert client.call("MSET", "a", 100, "b", 0) == OK
        (tmp_path / "faults").write_text(f"write {errno.ENOSPC} shard-1/appendonlydir\n")
        assert client.pipeline(TRANSFER)[-1] == b"*2\r\n:70\r\n:30\r\n"
        with stopped(pid_of(server, "shard1")):
            (tmp_path / "faults").unlink()
            reload(server, "shard1")
        assert client.read_to_end() == b""
        assert balances(server) in ([100, 0], [70, 30])
        assert info(server, "health")["data_losses"] == "1"


def test_a_shard_whose_aof_was_truncated_stops_the_server():
    with running("--appendonly", "yes") as server:
        transfer(server)
        assert call(server, "SET", "a", 1) == OK
        (path,) = server.directory.glob("shard-1/appendonlydir/*.incr.aof")
        os.truncate(path, path.stat().st_size - 1)
        crash(server, "shard1")
        until(lambda: call(server, "GET", "b").startswith(b"-DAMAGED"))
        assert call(server, "SHARDIS", "ACCEPT-LOSS") == OK
        assert balances(server) == [70, 30]


@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize(
    ("then", "expected"),
    [("nothing", [70, 30]), ("enable", [70, 30]), ("save", [1, 2]), ("delete", [100, 0])],
)
def test_an_aof_that_was_turned_off_is_loaded_while_it_is_the_newest(shards, then, expected):
    with running("--appendonly", "yes", shards=shards) as server:
        transfer(server)
        assert call(server, "CONFIG", "SET", "appendonly", "no") == OK
        assert call(server, "MSET", "a", 1, "b", 2) == OK
        if then == "save":
            assert call(server, "SAVE") == OK
        if then == "enable":
            slow = "rdb-key-save-delay", 10**8
            assert call(server, "CONFIG", "SET", *slow, "appendonly", "yes") == OK
        for folder in list(server.directory.rglob("appendonlydir")) if then == "delete" else ():
            shutil.rmtree(folder)
        for _ in range(2):
            reload(server)
            assert balances(server) == expected


@pytest.mark.parametrize(("before", "after"), [(1, 2), (2, 3), (2, 1)])
@pytest.mark.parametrize("saves", [False, True])
def test_an_aof_that_was_turned_off_before_a_resize_is_not_lost(before, after, saves):
    with running("--appendonly", "yes", shards=before) as server:
        transfer(server)
        assert call(server, "CONFIG", "SET", "appendonly", "no") == OK
        assert shardctl(server, "shards", "add" if after > before else "remove", 1).returncode == 0
        if saves:
            assert call(server, "SAVE") == OK
            reload(server)
        else:
            os.kill(pid_of(server, "shard0"), signal.SIGKILL)
            assert until(server.process.poll) == 1
            assert "so that the next start loads it" in server.log(5)
            server.start()
        assert balances(server) == [70, 30]


def test_an_aof_that_a_restart_would_not_load_stays_unused():
    with running(shards=1) as server:
        assert call(server, "CONFIG", "SET", "appendonly", "yes") == OK
        assert call(server, "SET", "a", 1) == OK
        await_info(server, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
        assert call(server, "CONFIG", "SET", "appendonly", "no") == call(server, "FLUSHALL") == OK
        reload(server)
        assert call(server, "DBSIZE") == b":0\r\n"
