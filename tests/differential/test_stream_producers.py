"""Idempotent XADD (the IDMP option) behaves as in Redis 8.

Its deduplication state survives reloads, replication and a RENAME to another shard.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from shards.execution.batch.replay import Replay
from shards.types.producers import GROUP
from tests.property.test_moving_values import Logged
from tests.support.datasets import ask
from tests.support.patience import until
from tests.support.resp_client import RespClient
from tests.support.servers import Oracle, Shardis
from tests.support.shard import Shard
from tests.support.slots import slot

pytestmark = pytest.mark.usefixtures("ours_only")

FAR = "4000000000000-0"
"""After this ID, generated IDs are the same on every server, and never expire."""
ERRORS = """
XADD s IDMP p j 5-5 a 1; XADD s IDMP p j 9-* a 1; XADD s IDMPAUTO p IDMP p i * a 1
XADD s IDMP p i *; XADD s IDMP p i * a; XADD none NOMKSTREAM IDMP p i * a 1
XADD text IDMP p i * a 1; XCFGSET s; XCFGSET none; XCFGSET text IDMP-MAXSIZE 5
XCFGSET s IDMP-MAXSIZE 0; XCFGSET s IDMP-MAXSIZE x; XCFGSET s IDMP-MAXSIZE
XCFGSET s IDMP-DURATION 86401; XCFGSET s IDMP-DURATION 5 IDMP-DURATION 5; XIDMPRECORD s p j 3-1
XIDMPRECORD none p j x; XIDMPRECORD none p j 1; XINFO GROUPS s
"""


def add(client: RespClient, token: str, key: str = "s") -> Any:
    return ask(client, "XADD", key, "IDMP", "p", token, "*", "f", "v")


def described(client: RespClient) -> dict[bytes, Any]:
    words = ask(client, "XINFO", "STREAM", "s")
    fields = dict(zip(words[::2], words[1::2], strict=True))
    return {name: value for name, value in fields.items() if not name.startswith(b"radix")}


def random_call(rng: Random) -> list[Any]:
    producer, token = rng.choice(("p", "pp", "q")), rng.randrange(7)
    pairs = rng.sample([("a", rng.randrange(2)), ("b", rng.randrange(2))], 2)
    calls: list[list[Any]] = [
        *[["XADD", "s", "IDMP", producer, token, "*", "f", "v"]] * 12,
        *[["XADD", "s", "IDMPAUTO", producer, "*", *pairs[0], *pairs[1]]] * 4,
        ["XADD", "s", "MAXLEN", 5, "ACKED", "IDMP", producer, token, "*", "f", "v"],
        ["XADD", "s", "IDMP", producer, token, "MAXLEN", 9, "*", "f", "v"],
        ["XCFGSET", "s", "IDMP-MAXSIZE", rng.choice((3, 3, 5))],
    ]
    return rng.choice(calls)


def test_replies_match_redis_8(shardis: Shardis, redis8: Oracle) -> None:
    rng = Random(1)
    calls = [["XADD", "s", FAR, "f", "v"], ["SET", "text", 1]]
    calls += [random_call(rng) for _ in range(600)]
    calls += [line.split() for line in ERRORS.strip().replace("\n", ";").split(";")]
    calls += [["XADD", "s", "IDMP", *names, "*", "f", "v"] for names in (("", "i"), ("p", ""))]
    with shardis.client() as ours, redis8.client() as theirs:
        for call, one, other in zip(
            calls, ours.pipeline(calls), theirs.pipeline(calls), strict=True
        ):
            assert one == other, call
        assert described(ours) == described(theirs)


def test_the_aof_rebuilds_the_same_records() -> None:
    rng, shard, copy, log = Random(2), Shard(), Shard(), Logged()
    shard.context.effects.attach(log)
    shard.call("XADD", "s", FAR, "f", "v")
    for _ in range(300):
        shard.call(*random_call(rng))
    replay = Replay(copy.executor.runner, log.text)
    assert replay.step(0)
    assert not replay.errors, replay.first_error
    for call in (random_call(rng) for _ in range(50)):
        assert copy.call(*call) == shard.call(*call)
    assert copy.call("XINFO", "STREAM", "s") == shard.call("XINFO", "STREAM", "s")


def test_expired_records_are_ignored_and_removed() -> None:
    shard = Shard()
    shard.call("XADD", "s", "1-0", "f", "v")
    for number in range(200):
        assert shard.call("XIDMPRECORD", "s", f"gone{number}", "i", "1-0") == b"+OK\r\n"
    assert shard.call("XADD", "s", "IDMP", "gone199", "i", "*", "f", "v") != b"$3\r\n1-0\r\n"
    records = shard.call("XINFO", "CONSUMERS", "s", GROUP)
    assert records.count(b"gone") < 10


def test_state_arrives_from_redis_8(own_server: Callable[..., Shardis], redis8: Oracle) -> None:
    replica = own_server()
    with replica.client(60) as ours, redis8.client() as theirs:
        ask(theirs, "CONFIG", "SET", "repl-diskless-sync-delay", 0)
        ids = [add(theirs, "in the snapshot")]
        ask(theirs, "XADD", "plain", "*", "f", "v")
        ask(ours, "REPLICAOF", "127.0.0.1", redis8.port)
        until(lambda: "master_link_status:up" in replica.info("replication"), 60)
        ids += [add(theirs, "in the stream"), add(theirs, "in the stream")]
        ask(theirs, "SET", "done", 1)
        until(lambda: ask(ours, "GET", "done"), 60)
        ask(ours, "REPLICAOF", "NO", "ONE")
        assert described(ours) == described(theirs)
        assert [add(ours, "in the snapshot"), add(ours, "in the stream")] == ids[:2]
        assert GROUP not in ask(ours, "DUMP", "plain")


def test_an_entry_that_redis_8_has_hashed_is_a_duplicate(
    own_server: Callable[..., Shardis], redis8: Oracle
) -> None:
    rng = Random(1)
    texts = [b"", b"7", *map(rng.randbytes, (3, 20, 200, 2000))]
    entries = [rng.choices(texts, k=2 * rng.randint(1, 6)) for _ in range(60)]
    calls = [["XADD", "s", "IDMPAUTO", "p", "*", *entry] for entry in entries]
    with own_server().client(60) as ours, redis8.client() as theirs:
        ids = theirs.pipeline(calls)
        ask(ours, "RESTORE", "s", 0, ask(theirs, "DUMP", "s"))
        assert ours.pipeline(calls) == ids


def test_state_survives(own_server: Callable[..., Shardis], oracle: Oracle) -> None:
    server = own_server(extra=("--appendonly", "yes", "--repl-diskless-sync-delay", "0"))
    with server.client(60) as client, oracle.client(60) as older:
        ids = {"synced": add(client, "synced")}
        ask(older, "REPLICAOF", "127.0.0.1", server.port)
        try:
            until(lambda: "master_link_status:up" in oracle.info("replication"), 60)
            ids["streamed"] = add(client, "streamed")
            assert client.call("WAIT", 1, 60_000) == b":1\r\n"
        finally:
            ask(older, "REPLICAOF", "NO", "ONE")
        assert ask(older, "XLEN", "s") == ask(client, "XLEN", "s")
        for step in (
            ["DEBUG", "LOADAOF"],
            ["DEBUG", "RELOAD"],
            ["RESTORE", "s", 0, ask(older, "DUMP", "s"), "REPLACE"],
        ):
            assert client.call(*step) == b"+OK\r\n"
            assert {token: add(client, token) for token in ids} == ids, step

        # The script first runs in one shard, and is rolled back when it needs another shard.
        other = next(key for key in "abcdef" if slot(key.encode()) // 8192 != slot(b"s") // 8192)
        script = f"""local id = redis.call('XADD', KEYS[1], 'IDMP', 'p', 'script', '*', 'f', 'v')
            redis.call('INCR', '{other}') return id"""
        id = ask(client, "EVAL", script, 1, "s")
        assert ask(client, "XREVRANGE", "s", "+", "-")[0][0] == id == add(client, "script")
        ask(client, "RENAME", "s", other)
        assert add(client, "synced", other) == ids["synced"]
