"""Slots migrate between shards while clients are served and processes are killed."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from random import Random

import pytest

from protocol.slots import key_slot
from tests.support.moving import (
    PATIENCE_SECONDS,
    Counters,
    Load,
    all_keys,
    die_at_once,
    finished,
    job_of,
    move,
)
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Shardis
from tests.support.shardctl import shardctl
from tests.support.soak import scaled

pytestmark = [pytest.mark.extended, pytest.mark.safety]

ALL = "0-16383"


def owners(server: Shardis) -> set[int]:
    """Return the indexes of the shards that own slots."""
    lines = server.info("slots").splitlines()
    return {int(line.partition("shard=")[2]) for line in lines if line.startswith("slots_")}


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize("extra", [(), ("--appendonly", "yes")], ids=["", "logged"])
def test_clients_notice_nothing(own_server, workers: int, extra: tuple[str, ...]) -> None:
    server = own_server(shards=3, workers=workers, extra=extra)
    with server.client() as client:
        client.call("DEBUG", "POPULATE", 5000)
        with Load(server) as load:
            for slots, shard in ((ALL, 2), ("0-8000,9000,9002", 0), (ALL, 1)):
                job = move(server, slots, shard)
                assert job["state"] == "done", (job, load.problems)
        assert not load.problems
        assert owners(server) == {1}
        size = int(client.call("DBSIZE")[1:])
        assert size > 5000
        assert len({*all_keys(client)}) == size


def test_a_scan_passes_each_slot_once_while_they_move(own_server) -> None:
    server = own_server(shards=3, workers=1)
    with server.client() as client:
        client.call("DEBUG", "POPULATE", 3000)
        wanted = {b"key:%d" % number for number in range(3000)}
        found: set[bytes] = set()
        cursor, turn = b"0", 0
        while cursor != b"0" or not turn:
            parts = client.call("SCAN", cursor, "COUNT", 100).split(b"\r\n")
            cursor = parts[2]
            found.update(parts[5::2])
            first = 700 * turn % 15000
            assert move(server, f"{first}-{first + 900}", turn % 3)["state"] == "done"
            turn += 1
        assert wanted <= found


def test_a_client_that_waits_is_served_in_the_new_shard(own_server) -> None:
    server = own_server(shards=3, workers=1)
    slot = str(key_slot(b"queue"))
    with server.client() as waits, server.client() as client:
        for command in (("BLPOP", "queue", 0), ("BLMOVE", "queue", "{queue}2", "LEFT", "LEFT", 0)):
            waits.send(encode(*command))
            for shard in (0, 1, 2):
                assert move(server, slot, shard)["state"] == "done"
            client.call("RPUSH", "queue", "x")
            assert b"x" in waits.read_reply(PATIENCE_SECONDS)
        target = str(key_slot(b"target"))
        assert move(server, target, 2)["state"] == "done"  # the queue's shard
        waits.send(encode("BRPOPLPUSH", "queue", "target", 0))
        assert move(server, target, 0)["state"] == "done"
        client.call("RPUSH", "queue", "y")
        assert waits.read_reply(PATIENCE_SECONDS) == b"$1\r\ny\r\n"
        assert client.call("LRANGE", "target", 0, -1) == b"*1\r\n$1\r\ny\r\n"
        waits.send(encode("XREAD", "BLOCK", 0, "STREAMS", "queue", "$"))
        assert move(server, slot, 0)["state"] == "done"
        client.call("XADD", "queue", "1-1", "field", "value")
        assert b"1-1" in waits.read_reply(PATIENCE_SECONDS)
        waits.send(encode("BLPOP", "{queue}3", "0.5"))
        assert move(server, slot, 1)["state"] == "done"
        assert waits.read_reply(PATIENCE_SECONDS) == b"*-1\r\n"


def test_a_watched_key_that_moves_has_not_changed(own_server) -> None:
    server = own_server(shards=2, workers=1)
    slot = str(key_slot(b"k"))
    with server.client() as client:
        for key in (b"k", b"other"):
            client.call("WATCH", key)
            client.call("MULTI")
            client.call("SET", "k", 1)
            for shard in (0, 1):
                assert move(server, slot, shard)["state"] == "done"
            assert client.call("EXEC") == b"*1\r\n+OK\r\n"


def test_clients_at_the_shards_ports_are_redirected(own_server) -> None:
    server = own_server(shards=2, workers=1, extra=("--cluster-enabled", "yes"))
    slot = key_slot(b"k")
    with server.client() as client:
        assert client.call("SET", "k", 1) == b"+OK\r\n"
        assert move(server, str(slot), 0)["state"] == "done"
    stays = next(name for name in map(str, range(100)) if key_slot(name.encode()) < 8192)
    with (
        server.node(0).client() as old,
        server.node(1).client() as new,
        server.node(0).client() as subscriber,
    ):
        moved = b"-MOVED %d 127.0.0.1:%d\r\n"
        assert old.call("GET", "k") == b"$1\r\n1\r\n"
        assert new.call("GET", "k") == moved % (slot, server.node(0).port)
        subscriber.pipeline([("SSUBSCRIBE", "k"), ("SSUBSCRIBE", stays), ("SUBSCRIBE", "k")])
        old.send(encode("BLPOP", "{k}list", 0))
        assert move(server, str(slot), 1)["state"] == "done"
        assert subscriber.read_reply(PATIENCE_SECONDS) == (
            b"*3\r\n$12\r\nsunsubscribe\r\n$1\r\nk\r\n:1\r\n"
        )
        assert new.call("SPUBLISH", "k", "gone") == b":0\r\n"
        assert old.read_reply(PATIENCE_SECONDS) == moved % (slot, server.node(1).port)
        assert old.call("SPUBLISH", stays, "here") == b":1\r\n"
        assert subscriber.read_reply(PATIENCE_SECONDS).endswith(b"\r\nhere\r\n")
        assert old.call("GET", "k") == moved % (slot, server.node(1).port)
        assert new.call("GET", "k") == b"$1\r\n1\r\n"


VICTIMS = ("source", "target", "bystander", "worker", "router")


def kill_meanwhile(server: Shardis, turn: int, victim: str, chance: Random) -> None:
    """Move all slots from shard `turn` % 3 to the next one, and kill a process at a random time.

    `victim` is "router", "worker", or a shard: the "source", the "target" or the "bystander".
    """
    source, target, bystander = ((turn + distance) % 3 for distance in range(3))
    shards = {"source": source, "target": target, "bystander": bystander}
    with server.client(PATIENCE_SECONDS) as client:
        client.call("DEBUG", "POPULATE", 3000)
        number = int(client.call("SHARDIS", "MOVE", target, ALL)[1:])
    time.sleep(chance.random() * 0.3)
    if victim == "router":
        die_at_once(server)
        server.start()
    else:
        pids = server.worker_pids() if victim == "worker" else server.shard_pids()
        os.kill(pids[shards.get(victim, 0)], signal.SIGKILL)
        with server.client(PATIENCE_SECONDS) as client:
            finished(client, number)
    server.wait_until_loaded()
    assert move(server, ALL, target)["state"] == "done"
    assert owners(server) == {target}


@pytest.mark.parametrize(
    ("victims", "rounds"),
    [
        *(((victim,), scaled(2, 4)) for victim in VICTIMS),
        pytest.param(VICTIMS, 200, marks=pytest.mark.slow),
    ],
    ids=[*VICTIMS, "all"],
)
def test_whoever_dies_each_slot_has_one_owner_and_all_its_data(
    own_server, victims: tuple[str, ...], rounds: int
) -> None:
    chance = Random(str(victims))
    server = own_server(shards=3, workers=2, extra=("--appendonly", "yes"))
    assert move(server, ALL, 0)["state"] == "done"
    with contextlib.ExitStack() as stack:
        counters = [
            stack.enter_context(Counters(server, f"c{number}", number)) for number in range(2)
        ]
        for turn in range(rounds):
            kill_meanwhile(server, turn, chance.choice(victims), chance)
            assert not any(one.problems for one in counters), [one.problems for one in counters]
    for one in counters:
        one.check()


def change(client: RespClient, turn: int) -> None:
    """Apply the same writes to the large values with the hash tags {moves} and {stays}.

    Only the slot of {moves} migrates. `turn` is a counter that makes the writes differ between
    calls.
    """
    for tag in ("{moves}", "{stays}"):
        for command in (
            ("RPUSH", f"{tag}list", turn),
            ("LPOP", f"{tag}list"),
            ("RPOPLPUSH", f"{tag}list", f"{tag}list"),
            ("HSET", f"{tag}hash", turn % 3000, turn),
            ("SADD", f"{tag}set", turn),
            ("SREM", f"{tag}set", turn - 7),
            ("ZINCRBY", f"{tag}zset", 1.5, turn % 3000),
            ("SETRANGE", f"{tag}string", turn * 7919 % 2_000_000, turn),
            ("XADD", f"{tag}stream", turn, "field", turn),
        ):
            reply = client.call(*command)
            assert not reply.startswith(b"-"), (command, reply)


KINDS = ("list", "hash", "set", "zset", "string", "stream")


def unlike(client: RespClient) -> list[str]:
    """Return the data types whose migrated key is missing, or differs from its unmoved twin.

    The twins are named like "{moves}hash" and "{stays}hash".
    """
    found = []
    for kind in KINDS:
        pair = [
            client.call("DEBUG", "DIGEST-VALUE", f"{tag}{kind}") for tag in ("{moves}", "{stays}")
        ]
        if pair[0] != pair[1] or b"0" * 40 in pair[0]:
            found.append(kind)
    return found


def test_large_values_move_while_they_change_and_are_logged(own_server) -> None:
    server = own_server(shards=2, workers=1, extra=("--appendonly", "yes"))
    numbers = range(3000)
    filling = "x" * 700
    with server.client(PATIENCE_SECONDS) as client:
        for tag in ("{moves}", "{stays}"):
            client.call("RPUSH", f"{tag}list", *(f"{n}{filling}" for n in numbers))
            client.call("HSET", f"{tag}hash", *(x for n in numbers for x in (n, filling)))
            client.call("SADD", f"{tag}set", *(f"{n}{filling}" for n in numbers))
            client.call("ZADD", f"{tag}zset", *(x for n in numbers for x in (n % 70, n)))
            client.call("SETRANGE", f"{tag}string", 2_000_000, filling)
            client.call("XADD", f"{tag}stream", 1, "field", "x" * 100_000)
        turn = 1
        for target in (0, 1, 0):
            number = int(client.call("SHARDIS", "MOVE", target, key_slot(b"moves"))[1:])
            job = {"state": "moving"}
            while job["state"] in ("waiting", "moving"):
                for _ in range(20):
                    turn += 1
                    change(client, turn)
                job = job_of(client, number)
            assert job["state"] == "done"
            assert unlike(client) == []
    die_at_once(server)
    server.start()
    server.wait_until_loaded()
    with server.client(PATIENCE_SECONDS) as client:
        assert unlike(client) == []


def test_slots_move_by_themselves_when_that_is_wanted(own_server) -> None:
    server = own_server(shards=2, workers=1)
    with server.client() as client:
        client.call("DEBUG", "POPULATE", 5000)
        assert move(server, ALL, 1)["state"] == "done"
        options = ("auto-rebalance", "keys", "auto-rebalance-delay", 0)
        assert client.call("CONFIG", "SET", *options) == b"+OK\r\n"
        while owners(server) != {0, 1}:
            time.sleep(0.05)
        assert client.call("CONFIG", "SET", "auto-rebalance", "no") == b"+OK\r\n"
        assert client.call("DBSIZE") == b":5000\r\n"
    done = shardctl(server, "rebalance", "--by", "memory", "--dry-run")
    assert "memory before" in done.stdout, done.stderr


def test_slots_come_together_whose_keys_scripts_use(own_server) -> None:
    server = own_server(shards=2, workers=1, extra=("--auto-unite", "yes"))
    script = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])"
    calls = 0
    with server.client() as client:
        while server.info("slots").count("shard=") == 2:  # two slot ranges, until a slot moves
            for _ in range(50):
                calls += 1
                assert client.call("EVAL", script, 2, "a", "b") == b":%d\r\n" % calls
        for key in ("a", "b"):
            assert client.call("INCRBY", key, 0) == b":%d\r\n" % calls


def test_shardctl_moves_and_rebalances(own_server) -> None:
    server = own_server(shards=2, workers=1)
    with server.client() as client:
        client.call("DEBUG", "POPULATE", 2000)
    done = shardctl(server, "move", ALL, "--to", "1")
    assert done.returncode == 0, done.stderr
    assert "8192 slots moved" in done.stdout
    assert owners(server) == {1}
    assert "8192/8192" in shardctl(server, "moves").stdout
    assert shardctl(server, "rebalance", "--dry-run").returncode == 0
    assert owners(server) == {1}
    done = shardctl(server, "rebalance", "--yes")
    assert done.returncode == 0, done.stderr
    assert owners(server) == {0, 1}
    assert "balanced by keys" in shardctl(server, "rebalance").stdout
    options = ("--max-rate", "100mb", "--pipeline", "10")
    assert shardctl(server, "move", "1-9", "--to", "1", *options).returncode == 0
    assert shardctl(server, "move", "1", "--to", "1", "--max-rate", "0").returncode == 2
    assert shardctl(server, "move", "1-", "--to", "1").returncode == 2
    assert shardctl(server, "move", "1", "--to", "7").returncode == 4
    assert shardctl(server, "moves", "--cancel", "99").returncode == 1
