"""Compares the commands that were added after Redis 7.2 with Redis 8 and Valkey 9."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from random import Random

import pytest

from shards.execution.batch.replay import Replay
from tests.differential.newer import FAMILIES, FIELDS, FUTURE, KEYS, STATE, Call
from tests.property.test_moving_values import Logged
from tests.support.command_info import NEWER_DATA_COMMANDS
from tests.support.dumps import dump
from tests.support.resp_client import parse
from tests.support.servers import Configuration, Oracle, Server, ServerPool
from tests.support.shard import Shard

pytestmark = pytest.mark.long

Family = Callable[[Random], Call]
OPTIONS = (
    *("--appendonly", "yes", "--notify-keyspace-events", "KA"),
    *("--stream-node-max-entries", "3"),
)
SCRIPT = "redis.call('EXISTS', unpack(KEYS)) return redis.pcall(unpack(ARGV))"


@pytest.fixture(scope="module")
def running() -> Iterator[dict[str, Oracle]]:
    servers = {name: Oracle(*OPTIONS, release=name) for name in ("redis8", "valkey9")}
    try:
        for server in servers.values():
            server.start()
        yield servers
    finally:
        for server in servers.values():
            server.kill()


@pytest.fixture
def oracles(running: dict[str, Oracle]) -> dict[str, Oracle]:
    for server in running.values():
        server.flush()
    return running


@pytest.fixture
def ours(server_pool: ServerPool) -> Server:
    extra = (*OPTIONS, "--auto-unite", "no", "--redis-version", "8.8.0")  # like the oracle
    return server_pool.get(Configuration(shards=3, extra=extra))


def compare(ours: Server, theirs: Server, calls: Sequence[Call], resp: int = 2) -> None:
    with ours.client(60, resp=resp) as one, theirs.client(60, resp=resp) as other:
        found, wanted = one.pipeline(calls), other.pipeline(calls)
    for at, call in enumerate(calls):
        assert found[at] == wanted[at], f"{call} after {calls[max(0, at - 12) : at]}"


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("family", FAMILIES)
def test_replies_match_redis_8(
    family: Family, resp: int, ours: Server, oracles: dict[str, Oracle]
) -> None:
    rng = Random(resp)
    compare(ours, oracles["redis8"], [*(family(rng) for _ in range(1500)), *STATE], resp)


class Events(list[tuple[bytes, bytes]]):
    """Collects a shard's keyspace events as (channel, message).

    Like `notify-keyspace-events KA`, it leaves out "new" and "keymiss" events.
    """

    def changed(self, _database: int, key: bytes, event: bytes, *_: int) -> None:
        if event not in (b"", b"new", b"keymiss"):
            self.append((b"__keyspace@0__:" + key, event))


@pytest.mark.parametrize("family", FAMILIES)
def test_events_match_redis_8(
    family: Family, oracles: dict[str, Oracle], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("protocol.version.REPORTED.is_74", False)
    rng, shard, events, server = Random(1), Shard(), Events(), oracles["redis8"]
    shard.keyspace.set_limits({"stream-node-max-entries": 3})
    shard.context.effects.attach(events)
    calls: list[Call] = [*(family(rng) for _ in range(1000)), ["SET", "end", 1]]
    with server.client(60) as subscriber, server.client(60) as client:
        subscriber.call("PSUBSCRIBE", "*")
        assert [shard.call(*call) for call in calls] == client.pipeline(calls)
        for event in events:
            assert tuple(node.value for node in parse(subscriber.read_reply()).value[2:]) == event
    assert events[-1] == (b"__keyspace@0__:end", b"set")


@pytest.mark.parametrize("family", FAMILIES)
def test_cross_shard_scripts_and_transactions(
    family: Family, ours: Server, oracles: dict[str, Oracle]
) -> None:
    rng = Random(4)
    calls: list[Call] = []
    for _ in range(100):
        calls += [["EVAL", SCRIPT, len(KEYS), *KEYS, *family(rng)] for _ in range(2)]
        calls += [["MULTI"], family(rng), family(rng), ["EXEC"]]
    compare(ours, oracles["redis8"], [*calls, *STATE])


def test_relative_times(ours: Server, oracles: dict[str, Oracle]) -> None:
    """Relative field TTLs match Redis 8's. A transaction freezes the clock, so they are exact."""
    field: Call = ["FIELDS", 1, "f"]
    calls: list[Call] = [["MULTI"]]
    for time in (100_001, 0, -1, 1 << 46):
        for call in (
            *([name, "a", time, *field] for name in ("HEXPIRE", "HPEXPIRE")),
            *(["HGETEX", "a", unit, time, *field] for unit in ("EX", "PX")),
            *(["HSETEX", "a", unit, time, *field, 1] for unit in ("EX", "PX")),
        ):
            calls += [["HSET", "a", "f", 1], call, ["HTTL", "a", *field], ["HPTTL", "a", *field]]
    compare(ours, oracles["redis8"], [*calls, ["EXEC"]])


def test_msetex_sets_one_time_in_all_shards(ours: Server) -> None:
    with ours.client(60) as client:
        for _ in range(30):
            assert client.call("MSETEX", 3, "a", 1, "b", 2, "c", 3, "EX", 10_000) == b":1\r\n"
            (time,) = set(client.pipeline(["PEXPIRETIME", key] for key in KEYS))
            assert int(time[1:]) > 0


def test_valkey_only_forms(ours: Server, oracles: dict[str, Oracle]) -> None:
    calls: list[Call] = [["SET", "a", 1], *(["DELIFEQ", "a", value] for value in (2, 1, 1))]
    for value, condition in enumerate(("XX", "NX", "NX", "XX")):
        calls += [["HSETEX", "a", condition, "FIELDS", 1, "f", value], ["HGET", "a", "f"]]
    calls += [["DELIFEQ", "a", 1], ["COMMAND", "INFO", "DELIFEQ"]]
    compare(ours, oracles["valkey9"], calls)


def test_command_info(ours: Server, oracles: dict[str, Oracle]) -> None:
    calls: list[Call] = [["INFO", name] for name in NEWER_DATA_COMMANDS if name != "DELIFEQ"]
    for call in ("SET a 1 IFEQ 2", "DELEX a", "DELEX a IFNE 1", "MSETEX 2 a 1 b 2 NX"):
        calls.append(["GETKEYSANDFLAGS", *call.split()])
    compare(ours, oracles["redis8"], [["COMMAND", *call] for call in calls])


@pytest.mark.parametrize("family", FAMILIES)
@pytest.mark.parametrize("release", ["redis8", "valkey9"])
def test_their_aof_replays_here(release: str, family: Family, oracles: dict[str, Oracle]) -> None:
    rng, shard, server = Random(5), Shard(), oracles[release]
    shard.keyspace.set_limits({"stream-node-max-entries": 3})
    (path,) = server.directory.glob("appendonlydir/*.incr.aof")
    with server.client(60) as client, path.open("rb") as log:
        client.call("CONFIG", "SET", "appendfsync", "no")  # so that no AOF write is delayed
        log.read()
        for _ in range(15):
            client.pipeline([family(rng) for _ in range(40)])
            # Compare with their own replay: Redis logs some DELREF and ACKED calls inexactly.
            assert client.call("DEBUG", "LOADAOF") == b"+OK\r\n"
            wanted = client.pipeline(STATE)
            replay = Replay(shard.executor.runner, log.read())
            assert replay.step(0)
            assert not replay.errors, replay.first_error
            for call, reply in zip(STATE, wanted, strict=True):
                assert call[0] == "DEBUG" or shard.call(*call) == reply, call
            for key in KEYS:
                for call in (["HMGET", key, *FIELDS], ["GET", key], ["XRANGE", key, "-", "+"]):
                    assert shard.call(*call) == client.call(*call), call


@pytest.mark.parametrize("family", FAMILIES)
def test_our_aof_replays_with_other_limits(family: Family) -> None:
    rng, shard, copy, log = Random(6), Shard(), Shard(), Logged()
    shard.keyspace.set_limits({"stream-node-max-entries": 3, "hash-max-listpack-entries": 2})
    shard.context.effects.attach(log)
    for _ in range(100):
        log.text = b""
        for _ in range(10):
            shard.call(*family(rng))
        replay = Replay(copy.executor.runner, log.text)
        assert replay.step(0)
        assert not replay.errors, replay.first_error
        for call in (["SHARDIS.DIGEST"], *(call for call in STATE if call[0] != "DEBUG")):
            assert copy.call(*call) == shard.call(*call), log.text


@pytest.mark.parametrize("extra_fields", [0, 600])
@pytest.mark.parametrize("release", ["redis8", "valkey9"])
def test_dumps_keep_field_ttls(
    release: str, extra_fields: int, ours: Server, oracles: dict[str, Oracle]
) -> None:
    names = range(4 + extra_fields)
    reads: list[Call] = [
        ["HMGET", "a", *names],
        ["HPEXPIRETIME", "a", "FIELDS", len(names), *names],
    ]
    with oracles[release].client(60) as source, ours.client(60) as client:
        source.pipeline(["HSET", "a", name, f"v{name}"] for name in names)
        source.pipeline(["HEXPIREAT", "a", FUTURE - name, "FIELDS", 1, name] for name in names[::2])
        wanted = source.pipeline(reads)
        assert client.call("RESTORE", "a", 0, dump(source, b"a")) == b"+OK\r\n"
        assert client.pipeline(reads) == wanted
        with oracles["redis8"].client(60) as target:
            assert target.call("RESTORE", "a", 0, dump(client, b"a"), "REPLACE") == b"+OK\r\n"
            assert target.pipeline(reads) == wanted
