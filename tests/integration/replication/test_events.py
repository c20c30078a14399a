"""A replica publishes the same keyspace events as Redis, in the same order."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from tests.support.replicas import OK, PATIENCE_SECONDS, call, follow, running
from tests.support.resp_client import parse
from tests.support.servers import Oracle, Server

pytestmark = pytest.mark.long

EVENTS = ("--notify-keyspace-events", "EAn")
WRITES = """
    MSETNX a 1 b 2; RENAME a c; RENAMENX c a; COPY a c; COPY b c REPLACE; BITOP OR d a b;
    PUBLISH channel between; SADD s1 1 2; SADD s2 2 3; SUNIONSTORE a s1 s2; SINTERSTORE b s1 s2;
    SDIFFSTORE b s1 a; SORT a STORE c; SET w1 9; SORT a BY w* GET w* STORE b;
    ZADD z1 1 x 2 y; ZRANGESTORE a z1 0 0; ZUNIONSTORE b 2 z1 s1; ZINTERSTORE c 2 z1 a;
    ZDIFFSTORE d 2 z1 a; GEOADD g 1 1 m; GEORADIUS g 1 1 1 km STORE a;
    GEOSEARCHSTORE b g FROMMEMBER m BYRADIUS 1 km; PFADD p1 x; PFMERGE p2 p1; PFMERGE p3 p1 p2
"""
MOVES = "RPUSH l1 x; LMOVE l1 l2 LEFT RIGHT; SMOVE s1 s2 1; MSET a 1 b 2 c 3 d 4; DEL d c b a"


def events(primary: Server, replica: Server, writes: str) -> list[tuple[bytes, bytes]]:
    primary.flush()
    if replica is not primary:
        follow(replica, primary)
    with replica.client(PATIENCE_SECONDS) as subscriber, primary.client() as client:
        subscriber.call("PSUBSCRIBE", "*")
        commands = [command.split() for command in writes.split(";")]
        # Send to shardis one command at a time: it may batch a pipeline, and it groups the
        # unrelated writes of a transaction by shard.
        for some in [commands] if isinstance(primary, Oracle) else [[one] for one in commands]:
            client.pipeline(some)
        assert client.call("SET", "end", 1) == OK
        heard: list[tuple[bytes, bytes]] = []
        while heard[-1:] != [(b"__keyevent@0__:set", b"end")]:
            *_, channel, message = parse(subscriber.read_reply()).value
            heard.append((channel.value, message.value))
    assert call(replica, "REPLICAOF", "NO", "ONE") == OK
    return heard


@pytest.fixture(scope="module")
def redis() -> Iterator[Server]:
    server = Oracle(*EVENTS, "--repl-diskless-sync-delay", "0").start()
    yield server
    server.kill()


@pytest.fixture(scope="module")
def replica() -> Iterator[Server]:
    with running(*EVENTS, "--appendonly", "yes", shards=4) as server:
        yield server


def test_behind_redis(redis: Server, replica: Server) -> None:
    assert events(redis, replica, f"{WRITES};{MOVES}") == events(redis, redis, f"{WRITES};{MOVES}")


def test_behind_a_primary_with_other_shards(redis: Server, replica: Server) -> None:
    with running(shards=3) as primary:
        assert events(primary, replica, WRITES) == events(redis, redis, WRITES)


@pytest.mark.parametrize("options", [(), EVENTS], ids=["quiet", "events"])
def test_the_keys_of_one_command_keep_their_order(
    redis: Server, replica: Server, options: tuple[str, ...]
) -> None:
    """A replica emits a multi-key command's keyspace events in the same order as Redis."""
    commands = [
        *("MSET a 1 b 2 c 3 d 4 a 5 e 6 f 7", "DEL none f d c b", "UNLINK e b a", "DEL a b c"),
        *("MSETNX d 1 c 2 b 3 a 4", "DEL b c d a", "RPUSH a x y", "LMOVE a b LEFT RIGHT"),
        *("LMOVE b a LEFT LEFT", "RPOPLPUSH a c", "BLMOVE c b LEFT LEFT 0", "DEL c b a"),
        *("SADD a 1 2", "SMOVE a b 1", "SMOVE b a 1", "SMOVE a c 2", "DEL a c"),
    ]
    # A plain MULTI block may be batched with other clients' requests. A FLUSHDB makes the server
    # run the block one command at a time instead.
    forms = ["{}", "MULTI;{};EXEC", "MULTI;SELECT 1;FLUSHDB;SELECT 0;{};EXEC"]
    writes = ";".join(form.format(command) for form in forms for command in commands)
    with running(*options, shards=3) as primary:
        assert events(primary, replica, writes) == events(redis, redis, writes)


def test_the_commands_of_a_transaction_keep_their_order(redis: Server, replica: Server) -> None:
    """A replica publishes the events of a cross-shard MULTI block in command order.

    This requires keyspace events to be enabled on the primary, which needs no subscribers itself.
    """
    plain = "SET a 1;SET b 2;INCR c;PUBLISH channel m;SADD d 1;INCR a;DEL none;RPUSH e x y;INCR b"
    mixed = "SET b 1;SET a 2;RENAME a c;INCR b;MSET a 1 b 2;INCR c;LMPOP 2 none e LEFT;INCR a;DEL d"
    forms = ["MULTI;{};EXEC", "MULTI;SELECT 1;FLUSHDB;SELECT 0;{};EXEC"]
    writes = ";".join(form.format(block) for form in forms for block in (plain, mixed))
    with running(*EVENTS, shards=3) as primary:
        assert events(primary, replica, writes) == events(redis, redis, writes)


@pytest.mark.parametrize("shards", [1, 2])
def test_sort_stores_no_expired_field_on_a_replica(replica: Server, shards: int) -> None:
    """SORT ... STORE treats an expired hash field as missing, on both primary and replica.

    This holds even if the primary has not deleted the field yet.
    """
    # A command deletes at most 512 expired fields of a hash, and only hides the others.
    fields = [f"f{number}" for number in range(1200)]
    with running("--enable-debug-command", "yes", shards=shards) as primary:
        follow(replica, primary)
        with primary.client(PATIENCE_SECONDS) as client:
            assert client.call("DEBUG", "SET-ACTIVE-EXPIRE", 0) == OK
            targets = ["{a}near", "{b}far", "{a}block"]
            for target in targets:
                client.call("DEL", "{a}list", "{a}hash")
                client.call("RPUSH", "{a}list", "hash")
                client.call("HSET", "{a}hash", "last", 1, *(x for one in fields for x in (one, 1)))
                client.call("HPEXPIRE", "{a}hash", 30, "FIELDS", len(fields), *fields)
                client.call("HPEXPIRE", "{a}hash", 31, "FIELDS", 1, "last")
                time.sleep(0.04)
                sort = ["SORT", "{a}list", "BY", "nosort", "GET", "{a}*->last", "STORE", target]
                client.pipeline([["MULTI"], sort, ["EXEC"]] if "block" in target else [sort])
            assert client.call("WAIT", 1, 0) == b":1\r\n"
            for target in targets:
                assert client.call("LINDEX", target, 0) == b"$0\r\n\r\n"
                assert call(replica, "LINDEX", target, 0) == b"$0\r\n\r\n", target
    assert call(replica, "REPLICAOF", "NO", "ONE") == OK
