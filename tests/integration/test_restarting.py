"""Planned restarts of workers and shards cause no errors for clients that retry once."""

from __future__ import annotations

import contextlib
import errno
import json
import re
import time

import pytest

from protocol.slots import key_slot
from tests.support.moving import PATIENCE_SECONDS, Load
from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import pid_of
from tests.support.resp_client import encode, parse
from tests.support.retrying import Retrying
from tests.support.servers import Shardis
from tests.support.shardctl import as_json

pytestmark = [pytest.mark.extended, pytest.mark.safety]

KEYS = 2000
LOGGED = ("--appendonly", "yes", "--appendfsync", "everysec")


def begin(server: Shardis, grace: int, *names: str) -> None:
    with server.client() as client:
        reply = client.call("SHARDIS", "RESTART", grace, *names)
        assert reply.startswith(b":"), reply


def wait_for_epoch(server: Shardis, name: str, epoch: int) -> None:
    """Wait until the process `name` is up with the given `epoch`, which counts its starts."""
    wanted = f"state=up,pid=[0-9]+,epoch={epoch},"
    until(
        lambda: re.search(f"{name}:{wanted}", server.info("everything")),
        PATIENCE_SECONDS,
        server.log,
        ignoring=(),
    )


@pytest.mark.parametrize(
    ("shards", "workers", "extra"),
    [(1, 1, ()), (3, 2, ()), pytest.param(2, 2, LOGGED, marks=pytest.mark.slow)],
    ids=str,
)
def test_clients_that_retry_once_see_no_error(
    own_server, shards: int, workers: int, extra: tuple[str, ...]
) -> None:
    server = own_server(shards=shards, workers=workers, extra=extra)
    with server.client() as client:
        client.pipeline([("SET", f"key:{number}", "x") for number in range(KEYS)])
    before = set(server.pids())
    retrying = Retrying(server)
    with Load(retrying, clients=6) as load:  # type: ignore[arg-type]
        for what in ("workers", "shards"):
            job = as_json(server, "restart", what, "--grace", "1")
            assert job["state"] == "done", job
        until(lambda: load.problems or load.commands > 100, 10)
    assert not load.problems, (load.problems, server.log())
    assert retrying.reconnects >= len(retrying.clients)
    assert before & set(server.pids()) == {server.pid}
    with server.client() as client:
        found = client.pipeline([("GET", f"key:{number}") for number in range(KEYS)])
        assert found == [b"$1\r\nx\r\n"] * KEYS
    server.stop()


def test_a_pipeline_that_a_batch_cuts_is_answered_before_the_restart(own_server) -> None:
    server = own_server(shards=2, workers=1)
    move = encode("RPOPLPUSH", "a", "b")
    with server.client() as client, server.client() as slow:
        client.call("RPUSH", "a", 1, 2, 3)
        slow.send(encode("EVAL", "for i = 1, 5e7 do end", 1, "a"))
        client.send(move + encode("MOVE", "none", 1) + move + move)
        begin(server, 30, "worker 0")
        replies = [client.read_reply() for _ in range(4)]
    assert replies == [b"$1\r\n3\r\n", b":0\r\n", b"$1\r\n2\r\n", b"$1\r\n1\r\n"]


def test_clients_of_a_worker_have_time_to_end_what_they_have_begun(own_server) -> None:
    server = own_server(shards=2, workers=1)
    with (
        server.client() as idle,
        server.client() as transacts,
        server.client() as waits,
        server.client() as half,
    ):
        idle.call("SET", "a", 1)
        half.send(b"*1\r\n$4\r\nPI")
        for command in (["WATCH", "a"], ["MULTI"], ["INCR", "a"], ["INCR", "b"]):
            transacts.call(*command)
        waits.send(encode("BLPOP", "queue", "other", 0))
        while b"blocked_clients:1" not in idle.call("INFO", "clients"):
            time.sleep(0.001)
        begin(server, 3600, "worker 0")
        with server.client() as client:  # new clients are served during the grace period
            client.call("RPUSH", "queue", "x", "y")
        assert waits.read_reply() == b"*2\r\n$5\r\nqueue\r\n$1\r\nx\r\n"
        assert (waits.read_to_end(), idle.read_to_end()) == (b"", b"")
        assert transacts.call("EXEC") == b"*2\r\n:2\r\n:1\r\n"
        assert transacts.read_to_end() == b""
        half.send(b"NG\r\n")
        assert half.read_to_end() == b"+PONG\r\n"
    wait_for_epoch(server, "worker0", 2)
    with server.client() as client:
        assert client.call("LLEN", "queue") == b":1\r\n"


def test_nothing_is_taken_for_clients_that_are_cut_off(own_server) -> None:
    server = own_server(shards=2, workers=2)
    with contextlib.ExitStack() as clients:
        client, *waiting = [clients.enter_context(server.client()) for _ in range(9)]
        for number, one in enumerate(waiting):
            one.send(encode("BLPOP", f"queue:{number}", *["other"] * (number % 2), 0))
        while b"blocked_clients:8" not in client.call("INFO", "clients"):
            time.sleep(0.001)
        job = as_json(server, "restart", "workers", "--grace", "0")
        # shardctl itself may count as a late client, if it had just connected.
        assert sum(one["late_clients"] for one in job["done"]) in (8, 9)
        assert {one.read_to_end() for one in waiting} == {b""}
    with server.client() as client:
        for number in range(8):
            assert client.call("RPUSH", f"queue:{number}", "x") == b":1\r\n"
        assert client.call("DBSIZE") == b":8\r\n"


@pytest.mark.parametrize("shards", [1, 2])
def test_a_shard_comes_back_as_it_was(own_server, shards: int) -> None:
    server = own_server(shards=shards, workers=2)
    library = "#!lua name=l\nredis.register_function('f', function() return 7 end)"
    with server.client() as client, server.client() as waits, server.client() as hears:
        client.call("FUNCTION", "LOAD", library)
        hears.call("SUBSCRIBE", "news")
        client.pipeline([("SET", f"key:{number}", "x", "EX", 1000) for number in range(20)])
        waits.send(encode("BLPOP", "queue", 0))
        while b"blocked_clients:1" not in client.call("INFO", "clients"):
            time.sleep(0.001)
        job = as_json(server, "restart", "shards")
        assert [one["name"] for one in job["done"]] == [f"shard {i}" for i in range(shards)]
        assert all(one["pause_ms"] > 0 for one in job["done"])
        assert client.call("PUBLISH", "news", "x") == b":1\r\n"
        assert hears.read_reply().endswith(b"$1\r\nx\r\n")
        client.call("RPUSH", "queue", "y")
        assert waits.read_reply().endswith(b"$1\r\ny\r\n")
        assert client.call("FCALL", "f", 0) == b":7\r\n"
        assert 900 < int(client.call("TTL", "key:1")[1:]) <= 1000
        info = client.call("INFO", "persistence").decode()
        changes = int(info.partition("rdb_changes_since_last_save:")[2].partition("\r")[0])
        assert changes >= 20  # a save point still counts them
        assert not list(server.directory.rglob("temp-*"))


def test_a_shard_that_cannot_write_its_data_goes_on(own_server) -> None:
    server = own_server(shards=1, workers=1)
    with server.client() as client:
        client.call("SET", "k", "v")
        (server.directory / "temp-successor.rdb").mkdir()
        job = as_json(server, "restart", "shard", "0", code=1)
        assert "shard 0" in job["error"]
        assert client.call("GET", "k") == b"$1\r\nv\r\n"
        assert client.call("SET", "k", "w") == b"+OK\r\n"


def test_clients_of_a_shards_own_port_lose_nothing(own_server) -> None:
    server = own_server(shards=2, workers=1, extra=("--cluster-enabled", "yes"))
    node = server.node(0)
    with server.client() as plain, node.client() as client:
        shard = b"{%d}" % next(n for n in range(99) if key_slot(b"%d" % n) < 8192)
        assert client.call("SET", shard, "v") == b"+OK\r\n"
        job = as_json(server, "restart", "shard", "0")
        assert job["done"][0]["late_clients"] == 0
        assert client.read_to_end() == b""
        assert plain.call("GET", shard) == b"$1\r\nv\r\n"
    with node.client() as client:
        assert client.call("GET", shard) == b"$1\r\nv\r\n"


def restart_during(server: Shardis, job: tuple[str, ...], *meanwhile: tuple[str, ...]) -> dict:
    """Restart shard 0 during a background job, and return that restart's final status.

    `job` is the command that starts the job, such as BGSAVE. The commands in `meanwhile` run while
    the restart waits for the job. The status is an entry of SHARDIS RESTARTS.
    """
    with server.client(PATIENCE_SECONDS) as client:

        def restart() -> dict:
            return json.loads(parse(client.call("SHARDIS", "RESTARTS")).value)[-1]

        client.pipeline([("SET", f"key:{number}", "x") for number in range(KEYS)])
        client.call("CONFIG", "SET", "rdb-key-save-delay", 50_000)  # slows the job down
        assert client.call(*job).startswith(b"+")
        begin(server, 1, "shard 0")
        until(lambda: "Restarting shard 0" in server.log(), 10)
        for command in meanwhile:
            assert client.call(*command) == b"+OK\r\n"
        client.call("CONFIG", "SET", "rdb-key-save-delay", 0)
        until(lambda: restart()["state"] in ("done", "failed"), PATIENCE_SECONDS)
        return restart()


@pytest.mark.parametrize(
    ("extra", "job", "meanwhile"),
    [
        ((), ("CONFIG", "SET", "appendonly", "yes"), ()),
        ((), ("BGSAVE",), [("CONFIG", "SET", "appendonly", "yes")]),
        (LOGGED, ("BGSAVE",), [("CONFIG", "SET", "appendonly", "no")]),
    ],
    ids=["initial rewrite", "AOF switched on", "AOF switched off"],
)
def test_a_shard_restart_waits_for_a_change_of_the_aof(own_server, extra, job, meanwhile) -> None:
    server = own_server(shards=2, workers=1, extra=extra)
    late = [("SET", f"late:{number}", "x") for number in range(20)]
    assert restart_during(server, job, *meanwhile, *late)["error"] == ""
    with server.client(PATIENCE_SECONDS) as client:
        assert client.call("DBSIZE") == b":%d\r\n" % (KEYS + len(late))
        assert client.call("SET", "b", "after") == b"+OK\r\n"


def test_a_shard_is_not_restarted_if_the_initial_rewrite_fails(
    own_server, tmp_path, monkeypatch
) -> None:
    monkeypatch.setenv("SHARDIS_DISK_TRACE", str(tmp_path))
    server = own_server(shards=1, workers=1)
    (tmp_path / "faults").write_text(f"write {errno.ENOSPC} temp-rewriteaof\n")
    job = restart_during(server, ("CONFIG", "SET", "appendonly", "yes"))
    assert "the last rewrite failed" in job["error"]
    with server.client() as client:
        assert client.call("DBSIZE") == b":%d\r\n" % KEYS


def test_the_aof_cannot_be_switched_off_under_a_restarting_shard(own_server) -> None:
    """CONFIG SET appendonly no is refused while a shard restarts.

    Otherwise the new shard process would look for a snapshot instead of its AOF, and start empty.
    """
    server = own_server(shards=1, workers=1, extra=LOGGED)
    switch_off = ("CONFIG", "SET", "appendonly", "no")
    with server.client(PATIENCE_SECONDS) as client:
        client.call("SET", "k", "v")
        with stopped(pid_of(server, "shard0")):
            begin(server, 1, "shard 0")
            until(lambda: "Restarting shard 0" in server.log(), 10)
            assert client.call(*switch_off).startswith(b"-LOADING")
        until(lambda: client.call(*switch_off) == b"+OK\r\n", PATIENCE_SECONDS)
        wait_for_epoch(server, "shard0", 2)
        assert client.call("GET", "k") == b"$1\r\nv\r\n"
