"""SORT and geo searches store the same elements on a primary and its replica, despite ties."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from random import Random

import pytest

from tests.support.datasets import ask
from tests.support.replicas import PROMPT, ManualReplica, await_sync, call, follow, restart, running
from tests.support.resp_client import encode
from tests.support.servers import Configuration, Oracle, Server, Shardis

type Calls = list[list[str]]

SIZES = (5, 7, 8, 40, 41, 100, 700)  # on both sides of the quicksort's thresholds
NEAREST = "FROMLONLAT 10 10 BYRADIUS 900 km COUNT"
TEN_TIES = [f"RPUSH l {' '.join('abcdefghij')}", "GEOADD g 10 10 " + " 10 10 ".join("abcdefghij")]


@pytest.fixture(scope="module", params=[1, 3], ids="{} shards".format)
def ours(request: pytest.FixtureRequest) -> Iterator[Shardis]:
    with running("--appendonly", "yes", shards=request.param) as server:
        yield server


@pytest.fixture(scope="module", params=["redis72", "redis8", "valkey9"])
def theirs(request: pytest.FixtureRequest) -> Iterator[Oracle]:
    server = Oracle(*PROMPT, release=request.param).start()
    yield server
    server.kill()


def dataset(draw: Random) -> Calls:
    lines = [f"SET w{n} {draw.choice('abcd')}" for n in range(max(SIZES)) if draw.random() < 0.9]
    for size in SIZES:
        numbers = draw.sample(range(size), size)
        members = " ".join(map(str, numbers))
        places = (f"{draw.randint(9, 11)} {draw.randint(9, 11)} {n}" for n in numbers)
        lines += [f"RPUSH list{size} {members}", f"SADD set{size} {members}"]
        lines += [f"SADD texts{size} {members} text", f"GEOADD geo{size} {' '.join(places)}"]
    return [line.split() for line in lines]


def stores(draw: Random, *, has_hash_tables: bool) -> Calls:
    """Redis reads a sorted set or a large set from its hash table, whose order is random."""
    lines = []
    for size in SIZES:
        kinds = ["list", *["set", "texts"] * (has_hash_tables or size <= 100)]
        for kind in kinds + ["geo"] * has_hash_tables:
            limit = f"LIMIT {draw.randrange(size // 2)} {draw.randint(1, size)}"
            for options in ("", "DESC", limit, f"{limit} DESC GET # GET w*", f"{limit} BY none*"):
                lines.append(f"SORT {kind}{size} BY w* ALPHA {options} STORE @")
        lines.append(f"SORT list{size} BY nosort BY w* ALPHA STORE @")  # not sorted
        for options in ("", "DESC", "ANY", "ANY DESC"):
            count = f"{draw.randint(1, size)} {options}"
            lines += [
                f"GEOSEARCHSTORE @ geo{size} {NEAREST} {count}",
                f"GEORADIUS geo{size} 10.5 10 900 km COUNT {count} STOREDIST @",
                f"GEORADIUSBYMEMBER geo{size} 0 900 km COUNT {count} STORE @",
            ]
    return [line.replace("@", f"to{n}").split() for n, line in enumerate(lines)]


def plain(calls: Calls) -> Calls:
    return calls


def in_blocks(calls: Calls) -> Calls:
    return [one for words in calls for one in (["MULTI"], words, ["EXEC"])]


def in_a_stepwise_block(calls: Calls) -> Calls:
    return [["MULTI"], ["DBSIZE"], *calls, ["EXEC"]]


def in_scripts(calls: Calls) -> Calls:
    return [["EVAL", "return redis.call(unpack(ARGV))", "0", *words] for words in calls]


def replicate(primary: Server, replica: Server, calls: Calls) -> None:
    primary.flush()
    try:
        follow(replica, primary)
        with primary.client(60) as client:
            replies = client.pipeline(dataset(Random(1)) + calls)
        assert not [reply for reply in replies if reply.startswith(b"-")]
        await_sync(primary, replica)
    finally:
        call(replica, "REPLICAOF", "NO", "ONE")


def assert_reloads(server: Shardis) -> None:
    with server.client(60) as client:
        digest = ask(client, "DEBUG", "DIGEST")
        ask(client, "DEBUG", "LOADAOF")
        assert ask(client, "DEBUG", "DIGEST") == digest


def test_a_replica_of_redis_stores_the_same(ours: Shardis, theirs: Oracle) -> None:
    replicate(theirs, ours, stores(Random(2), has_hash_tables=False))
    assert_reloads(ours)


@pytest.mark.parametrize("form", [plain, in_blocks, in_a_stepwise_block, in_scripts])
def test_redis_as_a_replica_stores_the_same(
    ours: Shardis, theirs: Oracle, form: Callable[[Calls], Calls]
) -> None:
    replicate(ours, theirs, form(stores(Random(3), has_hash_tables=True)))
    assert_reloads(ours)


@pytest.mark.parametrize("form", [plain, in_blocks, in_a_stepwise_block, in_scripts])
def test_replicas_get_the_result_of_a_tie(ours: Shardis, form: Callable[[Calls], Calls]) -> None:
    """They may have another libc, or be a release of shardis that orders ties differently."""
    lines = ["SORT l BY w* ALPHA STORE @", f"GEOSEARCHSTORE @ g {NEAREST} 3"]
    calls = [line.replace("@", target).split() for line in lines for target in "abc"]
    ours.flush()
    with ManualReplica(ours) as replica, ours.client(60) as client:
        client.pipeline([line.split() for line in TEN_TIES])
        replica.sync()
        client.pipeline(form(calls))
        client.call("SET", "end", 1)
        names = [words[0].upper() for words in replica.read_through(b"SET")]
    assert names.count(b"RESTORE") == len(calls)


def test_without_ties_replicas_get_the_command() -> None:
    """Across shards, the arguments alone decide, so replicas get the result in any case."""
    lines = ["MSET w1 x w2 y", "RPUSH l 1 2", "GEOADD g 10 10 near 11 11 far"]
    lines += ["SORT l BY w* ALPHA LIMIT 0 1 STORE a", f"GEOSEARCHSTORE a g {NEAREST} 1"]
    with running(shards=1) as server, ManualReplica(server) as replica, server.client() as client:
        replica.sync()
        client.pipeline([line.split() for line in lines])
        assert replica.read_through(b"GEOSEARCHSTORE")[-2:] == [
            line.encode().split() for line in lines[-2:]
        ]


def test_the_aof_of_redis_keeps_its_ties() -> None:
    redis = Oracle("--appendonly", "yes", "--appendfsync", "always", release="redis8").start()
    server = Shardis(Configuration(shards=3, extra=("--appendonly", "yes")))
    try:
        with redis.client(60) as client:
            client.pipeline(dataset(Random(1)) + stores(Random(2), has_hash_tables=False))
        shutil.copytree(redis.directory / "appendonlydir", server.directory / "appendonlydir")
        server.start()
        assert call(server, "DEBUG", "DIGEST") == call(redis, "DEBUG", "DIGEST")
        assert_reloads(server)
    finally:
        redis.kill()
        server.kill()


def test_the_aof_of_an_earlier_release_keeps_its_ties() -> None:
    """Releases up to 0.10.0 logged these commands, and took the first of equal elements."""
    lines = [*TEN_TIES, "SORT l BY w* ALPHA LIMIT 0 3 STORE a", f"GEOSEARCHSTORE b g {NEAREST} 3"]
    with running("--appendonly", "yes", shards=1) as server:
        call(server, "SET", "first", 1)
        (aof,) = server.directory.rglob("*.incr.aof")
        with aof.open("ab") as file:
            file.writelines(encode(*line.split()) for line in lines)
        restart(server, "NOSAVE")
        with server.client(60) as client:
            assert ask(client, "LRANGE", "a", 0, -1) == [b"a", b"b", b"c"]
            assert ask(client, "ZRANGE", "b", 0, -1) == [b"a", b"b", b"c"]
