"""Adding and removing workers and shards under client load, even if processes crash meanwhile."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import time
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

import pytest
import redis

from protocol.slots import SLOTS
from tests.support.moving import PATIENCE_SECONDS, Counters, Load, die_at_once, move
from tests.support.patience import until
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Shardis
from tests.support.shardctl import shardctl

pytestmark = pytest.mark.extended

LIBRARY = "#!lua name=one\nredis.register_function('one', function() return 1 end)"
Start = Callable[..., Shardis]


def set_number(client: RespClient, name: str, number: int) -> None:
    assert client.call("CONFIG", "SET", name, number) == b"+OK\r\n"


def lines_of(server: Shardis, section: str, prefix: str) -> list[str]:
    """Return the lines of an INFO `section` that each describe one process.

    `prefix` is the lines' name without its number, such as "shard" for `shard0:...`.
    """
    return [
        line for line in server.info(section).splitlines() if line[: len(prefix) + 1][-1:].isdigit()
    ]


def test_workers_come_and_go_under_load(own_server: Start) -> None:
    server = own_server(shards=2, workers=1)
    with server.client(PATIENCE_SECONDS) as client, Load(server):
        for turn, number in enumerate((2, 1, 3, 2), 2):
            set_number(client, "io-workers", number)
            with Load(server, seed=turn):  # some of these clients connect to the new workers
                assert client.call("PING") == b"+PONG\r\n"
    until(lambda: len(lines_of(server, "workers", "worker")) == 2, 10)


def shards_of(server: Shardis) -> list[int]:
    """Return the number of slots that each shard owns."""
    return [
        int(line.partition("slots=")[2].partition(",")[0])
        for line in lines_of(server, "shards", "shard")
    ]


def resized(server: Shardis, number: int) -> None:
    """Resize to `number` shards, and check that each gets a fair share of the slots."""
    with server.client(PATIENCE_SECONDS) as client:
        set_number(client, "shards", number)
        until(lambda: not state(client)["changing"], PATIENCE_SECONDS)
    slots = shards_of(server)
    assert len(slots) == number
    assert sum(slots) == SLOTS
    assert min(slots) > SLOTS / number / 2


def state(client: RespClient) -> dict[str, Any]:
    """Return the status of a change in the number of shards, as shardctl reads it."""
    return dict(json.loads(client.call("SHARDIS", "SHARDS").partition(b"\r\n")[2]))


@pytest.mark.parametrize("extra", [(), ("--appendonly", "yes")], ids=["", "logged"])
def test_shards_come_and_go_under_load(own_server: Start, extra: tuple[str, ...]) -> None:
    server = own_server(shards=1, workers=2, extra=extra)
    with server.client(PATIENCE_SECONDS) as client, Load(server):
        client.call("DEBUG", "POPULATE", 5000)
        for number in (2, 3, 1, 2):
            resized(server, number)
        assert int(client.call("DBSIZE")[1:]) > 5000


def test_cluster_aware_clients_follow(own_server: Start) -> None:
    server = own_server(shards=3, workers=1, extra=("--cluster-enabled", "yes"))
    counts = dict.fromkeys(range(100), 0)

    def count() -> None:
        for key in counts:
            counts[key] += 1
            assert client.incr(f"key:{key}") == counts[key]

    with redis.RedisCluster(host="127.0.0.1", port=server.port + 1) as client:
        for number in (2, 4, 3):
            resized(server, number)
            count()
            nodes = client.cluster_nodes()
            assert len(nodes) == number
            with server.node(number - 1).client() as node:
                assert node.call("CLUSTER", "MYID")[5:45].decode() in str(nodes)
                assert int(node.call("DBSIZE")[1:]) > 0
            with pytest.raises(ConnectionRefusedError):
                server.node(number).client()


@pytest.mark.parametrize(
    "extra",
    [pytest.param(("--save", "3600 1"), marks=pytest.mark.slow), ("--appendonly", "yes")],
    ids=str,
)
def test_a_restart_finds_all_data(own_server: Start, extra: tuple[str, ...]) -> None:
    server = own_server(shards=1, workers=1, extra=extra)
    for number, restarted in ((3, 3), (2, 2), (1, 1), (2, 1), (3, 2)):
        with server.client(PATIENCE_SECONDS) as client:
            for key in range(100):
                client.call("INCR", f"key:{key}")
            resized(server, number)
            client.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        assert server.process is not None
        server.process.terminate()
        assert server.process.wait() == 0
        server.configuration = replace(server.configuration, shards=restarted)
        server.start()
        server.wait_until_loaded()
        assert len(shards_of(server)) == restarted
    with server.client(PATIENCE_SECONDS) as client:
        assert {client.call("GET", f"key:{key}") for key in range(100)} == {b"$1\r\n5\r\n"}
        assert client.call("FCALL", "one", 1, "key") == b":1\r\n"


def test_logs_are_dealt_out_anew_to_one_shard_of_several(own_server: Start) -> None:
    # Regression: when one shard owned all slots, resharding the AOFs lost the other shards' keys.
    server = own_server(shards=3, workers=1, extra=("--appendonly", "yes"))
    server.wait_until_loaded()
    assert move(server, f"0-{SLOTS - 1}", 0)["state"] == "done"
    with server.client() as client:
        client.call("MSET", *[word for key in range(100) for word in (f"key:{key}", "x")])
    slots = (server.directory / "shards.slots").read_text()
    for number in (2, 3):
        die_at_once(server)
        (server.directory / "shards.slots").write_text(slots)  # a start with two shards replaces it
        server.configuration = replace(server.configuration, shards=number)
        server.start()
        server.wait_until_loaded()
    assert shards_of(server) == [SLOTS, 0, 0]
    with server.client() as client:
        assert client.call("DBSIZE") == b":100\r\n"


@pytest.mark.parametrize("victim", ["router", "shard", "worker"])
def test_whoever_dies_meanwhile_all_data_are_there(own_server: Start, victim: str) -> None:
    chance = Random(victim)
    server = own_server(shards=2, workers=2, extra=("--appendonly", "yes"))
    with contextlib.ExitStack() as stack:
        counters = [stack.enter_context(Counters(server, f"c{one}", one)) for one in range(2)]
        for number in (3, 1, 4, 2):
            with server.client(PATIENCE_SECONDS) as client:
                client.send(encode("CONFIG", "SET", "shards", number))
                time.sleep(chance.random() * 0.5)
                if victim == "router":
                    die_at_once(server)
                    server.configuration = replace(
                        server.configuration, shards=chance.choice((number, 2))
                    )
                    server.start()
                else:
                    pids = server.shard_pids() if victim == "shard" else server.worker_pids()
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(chance.choice(list(pids.values())), signal.SIGKILL)
            server.wait_until_loaded()
            assert sum(shards_of(server)) == SLOTS
        resized(server, 2)
    for one in counters:
        one.check()


@pytest.mark.parametrize(
    ("later", "last"),
    [("CONFIG SET shards 1", 1), ("CONFIG SET shards 2", 2), ("SHARDIS REMOVE-SHARD 1", 2)],
)
def test_a_later_shard_count_does_not_overtake_an_earlier_one(own_server, later, last):
    server = own_server(shards=1, workers=1)
    with server.client(PATIENCE_SECONDS) as first, server.client(PATIENCE_SECONDS) as second:
        with Load(server):
            first.send(encode("CONFIG", "SET", "shards", 3))
            time.sleep(0.2)  # it samples the traffic before it splits
            assert second.call(*later.split()) == b"+OK\r\n"
            assert first.read_reply() == b"+OK\r\n"
        until(lambda: not state(second)["changing"], PATIENCE_SECONDS)
    assert len(shards_of(server)) == last


def node_ids(server: Shardis) -> list[str]:
    """Return the cluster's node IDs, ordered by port."""
    with server.client() as client:
        lines = client.call("CLUSTER", "NODES").decode().split("\r\n")[1].splitlines()
    return [line[:40] for line in sorted(lines, key=lambda line: line.split()[1])]


def test_any_node_can_be_removed(own_server: Start) -> None:
    extra = ("--cluster-enabled", "yes", "--appendonly", "yes")
    server = own_server(shards=4, workers=1, extra=extra)
    ids = node_ids(server)
    with server.client(PATIENCE_SECONDS) as client, Load(server):
        client.call("DEBUG", "POPULATE", 2000)
        assert client.call("SHARDIS", "REMOVE-SHARD", 1) == b"+OK\r\n"
        assert client.call("SHARDIS", "REMOVE-SHARD", 0) == b"+OK\r\n"
        until(lambda: not state(client)["changing"], PATIENCE_SECONDS)
        assert client.call("SHARDIS", "REMOVE-SHARD", 2) == b"-ERR there is no shard 2\r\n"
    assert node_ids(server) == [ids[2], ids[3]]
    with server.node(3).client() as node:
        assert node.call("CLUSTER", "MYID")[5:45].decode() == ids[3]
    die_at_once(server)
    server.configuration = replace(server.configuration, shards=2)
    server.start()
    server.wait_until_loaded()
    assert node_ids(server) == [ids[2], ids[3]]
    assert sum(shards_of(server)) == SLOTS


def assert_nodes(server: Shardis, ids: dict[int, str]) -> None:
    """Check that CLUSTER NODES lists exactly `ids` (port to node ID), and that they serve keys."""
    with server.client() as client:
        lines = client.call("CLUSTER", "NODES").decode().split("\r\n")[1].splitlines()
    assert {int(line.split("@")[0].split(":")[1]): line[:40] for line in lines} == ids
    for port, id in ids.items():
        with RespClient(port) as node:
            assert id.encode() in node.call("CLUSTER", "MYID")
            assert b"tcp_port:%d" % port in node.call("INFO", "server")
    with redis.RedisCluster("127.0.0.1", max(ids)) as cluster:
        assert all(cluster.set(f"key:{number}", 1) for number in range(30))


@pytest.mark.fresh_interpreter
def test_surviving_nodes_keep_their_ports(own_server: Start) -> None:
    server = own_server(shards=3, workers=1, extra=("--cluster-enabled", "yes"))
    ids = dict(enumerate(node_ids(server), server.port + 1))
    freed = server.port + 2
    del ids[freed]
    assert shardctl(server, "shards", "remove", 1).returncode == 0
    assert_nodes(server, ids)
    with pytest.raises(ConnectionRefusedError):
        RespClient(freed)

    killed = server.shard_pids()[1]
    os.kill(killed, signal.SIGKILL)
    until(lambda: server.shard_pids().get(1) not in (killed, 0, None), PATIENCE_SECONDS)
    server.wait_until_loaded()
    assert_nodes(server, ids)

    die_at_once(server)
    server.configuration = replace(server.configuration, shards=2)
    server.start()
    server.wait_until_loaded()
    assert_nodes(server, ids)

    assert shardctl(server, "upgrade", "--grace", 1).returncode == 0
    assert_nodes(server, ids)

    resized(server, 3)
    assert_nodes(server, ids | {freed: node_ids(server)[1]})


def test_connections_to_a_removed_node_last_until_its_port_is_reused(own_server: Start) -> None:
    server = own_server(shards=2, workers=1, extra=("--cluster-enabled", "yes"))
    with server.client(PATIENCE_SECONDS) as client, server.node(0).client() as old:
        assert client.call("SHARDIS", "REMOVE-SHARD", 0) == b"+OK\r\n"
        until(lambda: not state(client)["changing"], PATIENCE_SECONDS)
        assert old.call("SET", "b", 1) == b"+OK\r\n"
        resized(server, 2)
        assert old.read_to_end() == b""


def test_shardctl_adds_and_removes(own_server: Start) -> None:
    server = own_server(shards=1, workers=1)
    done = shardctl(server, "shards", "add", 2)
    assert (done.returncode, done.stdout[:9]) == (0, "3 shards;"), done
    assert "start the server with --shards 3" in done.stdout
    assert shardctl(server, "shards", "remove", 3).returncode == 4
    done = shardctl(server, "shards", "remove", 0)
    assert (done.returncode, done.stdout[:9]) == (0, "2 shards;"), done
    assert len(shardctl(server, "shards").stdout.splitlines()) == 3
    with server.client() as client:
        assert client.call("CONFIG", "GET", "shards").endswith(b"$1\r\n2\r\n")
        assert client.call("CONFIG", "SET", "shards", 5000).startswith(b"-ERR CONFIG SET failed")
        client.call("MULTI")
        client.call("CONFIG", "SET", "shards", 3)
        assert b"-ERR CONFIG SET failed" in client.call("EXEC")
