"""Command sequences that once differed from Redis, or that random generation rarely produces.

When test_differential.py fails, paste the test that it prints here, and name it after the bug.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import permutations

import pytest

from tests.differential.conftest import Replay
from tests.differential.grammar import Command
from tests.differential.machine import Machine, Step
from tests.support.servers import Configuration, ServerPool


def command(*args: bytes) -> Command:
    return Command(args)


def test_an_unknown_command_leaves_the_pipeline_in_step(replay: Replay) -> None:
    step = (command(b"SET", b"a", b"1"), command(b"NOSUCH", b"\r\n"), command(b"GET", b"a"))
    replay(2, Step(0, step), Step(0, step, cuts=3))


def test_a_name_is_forgotten_with_its_connection(replay: Replay) -> None:
    replay(
        3,
        Step(0, (command(b"CLIENT", b"SETNAME", b"me"), command(b"QUIT"))),
        Step(0, (command(b"CLIENT", b"GETNAME"),)),
    )


def test_keys_of_many_slots_in_one_command_keep_their_order(replay: Replay) -> None:
    keys = [b"key%d" % number for number in range(200)]
    pairs = [word for key in keys for word in (key, b"value of " + key)]
    replay(
        2,
        Step(0, (command(b"MSET", *pairs),)),
        Step(0, (command(b"MGET", *reversed(keys)), command(b"DBSIZE"))),
        Step(0, (command(b"MSETNX", b"new", b"1", b"key7", b"2"), command(b"EXISTS", b"new"))),
        Step(0, (command(b"DEL", *keys[:150]), command(b"EXISTS", *keys), command(b"DBSIZE"))),
        Step(0, (command(b"SCAN", b"COUNT", b"7"),), iterate=True),
    )


def test_a_swapped_database_shows_in_both_connections(replay: Replay) -> None:
    replay(
        2,
        Step(0, (command(b"SET", b"a", b"0"), command(b"SET", b"b", b"0"))),
        Step(1, (command(b"SELECT", b"1"), command(b"SET", b"a", b"1"))),
        Step(0, (command(b"SWAPDB", b"0", b"1"), command(b"MGET", b"a", b"b"))),
        Step(1, (command(b"MGET", b"a", b"b"), command(b"DBSIZE"), command(b"INFO", b"keyspace"))),
    )


def test_a_list_keeps_its_encoding_on_the_way_to_another_shard(replay: Replay) -> None:
    """COPY and RENAME keep a list's encoding, even if list-max-listpack-size has been lowered."""
    replay(
        2,
        Step(0, (command(b"RPUSH", b"m5", b"1", b"2", b"3", b"4", b"10"),)),
        Step(0, (command(b"CONFIG", b"SET", b"list-max-listpack-size", b"1"),)),
        Step(
            0,
            (
                command(b"COPY", b"m5", b"m6"),
                command(b"RENAME", b"m5", b"m4"),
                command(b"OBJECT", b"ENCODING", b"m6"),
                command(b"OBJECT", b"ENCODING", b"m4"),
            ),
        ),
    )


def test_a_cursor_clears_what_an_earlier_timeout_left(replay: Replay) -> None:
    """Redis's SORT fails if an earlier command has left ERANGE in errno.

    The generator of random SORT commands therefore sends HSCAN first, which clears errno when it
    parses the cursor. This test checks that workaround.
    """
    case = (
        command(b"RPUSH", b"m1", b"1", b"2"),
        command(b"SET", b"w_1", b"2.5"),
        command(b"BRPOPLPUSH", b"nosuch", b"m2", b"1e-5000"),
        command(b"HSCAN", b"h_1", b"0"),
        command(b"SORT", b"m1", b"BY", b"w_*", b"STORE", b"m6"),
        command(b"LRANGE", b"m6", b"0", b"-1"),
    )
    replay(2, Step(0, case))


def test_a_sorted_set_keeps_its_encoding_on_the_way_to_another_shard(replay: Replay) -> None:
    """A sorted set with equal scores keeps its encoding when it is copied between shards.

    Equal scores are a special case: the receiving shard rebuilds the set member by member, instead
    of reusing the serialized bytes.
    """
    replay(
        3,
        Step(0, (command(b"ZADD", b"{x}lex", b"7", b"9999", b"7", b"a", b"7", b"b"),)),
        Step(0, (command(b"CONFIG", b"SET", b"zset-max-listpack-value", b"2"),)),
        Step(0, (command(b"ZUNIONSTORE", b"z\x00\xff\r\n", b"2", b"{x}lex", b"{x}lex"),)),
    )


def test_the_greatest_time_to_live_is_rounded_without_overflow(replay: Replay) -> None:
    for time in (2**63 - 1, 2**63 - 500, 2**63 - 501):
        deadline = command(b"PEXPIREAT", b"a", b"%d" % time)
        shown = (command(b"EXPIRETIME", b"a"), command(b"PEXPIRETIME", b"a"))
        replay(2, Step(0, (command(b"SET", b"a", b"1"), deadline, *shown)))


def test_a_list_keeps_its_limits_on_the_way_to_another_shard(server_pool: ServerPool) -> None:
    """A list keeps the list-max-listpack-size that it was created with.

    Only DEBUG OBJECT shows this. The result is not compared with Redis, since Redis 7.0 splits the
    list into different nodes.
    """
    with server_pool.get(Configuration(shards=3)).client() as client:
        try:
            client.call("CONFIG", "SET", "list-max-listpack-size", "2")
            client.call("RPUSH", "l1", *range(9))
            client.call("CONFIG", "SET", "list-max-listpack-size", "-2")
            assert client.call("RPOPLPUSH", "l1", "l3") == b"$1\r\n8\r\n"
            assert b" ql_nodes:4 ql_avg_node:2.00 ql_listpack_max:2 " in client.call(
                "DEBUG", "OBJECT", "l1"
            )
        finally:
            client.call("CONFIG", "SET", "list-max-listpack-size", "-2")


@pytest.mark.parametrize("shards", [1, 3], ids=["1-shard", "3-shards"])
def test_an_error_comes_after_the_same_lookups(
    shards: int, machine_for: Callable[..., Machine]
) -> None:
    """A command with bad arguments looks up the same keys as in Redis before it fails.

    This is visible because a lookup removes an expired key.
    """
    keys = (b"a", b"b", b"c", b"d")
    case = [
        *(command(b"XADD", key, b"1-1", b"f", b"v") for key in keys),
        command(b"XREAD", b"STREAMS", *keys, b"0", b"0", b"x", b"0"),
        command(b"XREAD", b"STREAMS", *keys, b"0", b">", b"x", b"0"),
        command(b"XREAD", b"COUNT", b"x", b"STREAMS", *keys, b"0", b"0", b"0", b"0"),
        command(b"XREAD", b"STREAMS", b"none", *keys, b"$", b"0", b"$", b"0", b"0"),
        command(b"SET", b"c", b"no stream"),
        command(b"XREAD", b"STREAMS", *keys, b"0", b"0", b"0", b"x"),
    ]
    for key in keys:
        case.append(command(b"SET", key, b"v", b"PXAT", b"1"))
        case.append(command(b"DBSIZE"))
    case += [
        command(b"ZINTERCARD", b"2", b"a", b"b", b"LIMIT", b"-8"),
        command(b"GEOSEARCHSTORE", b"e", b"c", *b"FROMLONLAT 0 0 BYRADIUS 1 m COUNT x".split()),
        command(b"GEOSEARCHSTORE", b"a", b"d", *b"FROMLONLAT 0 0 BYRADIUS 1 m COUNT x".split()),
    ]
    configuration = Configuration(shards=shards)
    difference = machine_for(configuration, 2, accounts=True).run([Step(0, tuple(case))])
    assert difference is None, f"{configuration}: {difference}"


def test_a_wrong_id_of_one_stream_takes_nothing_from_others(replay: Replay) -> None:
    """An XREADGROUP with an invalid ID for one stream delivers nothing from the others.

    Regression: one shard rejected the ID, but the other shards still delivered entries.
    """
    streams = (b"a", b"b", b"c")
    pending = tuple(command(b"XPENDING", key, b"g") for key in streams)

    def read(id: bytes) -> Command:
        return command(b"XREADGROUP", b"GROUP", b"g", b"me", b"STREAMS", *streams, b">", b">", id)

    replay(
        2,
        Step(0, tuple(command(b"XADD", key, b"1", b"f", b"v") for key in streams)),
        Step(0, tuple(command(b"XGROUP", b"CREATE", key, b"g", b"0") for key in streams)),
        Step(0, (read(b"99999999999999999999"), *pending)),
        Step(0, (read(b"0" * 21), *pending)),
    )


@pytest.mark.parametrize("targets", ["ab", "ba", "ac", "ca"])
def test_a_large_geo_set_is_stored_into_the_last_of_two_keys(targets, oracle, server_pool):
    def stored(server):
        with server.client() as client:
            places = [word for n in range(400) for word in (n / 100, 0, b"%0400d" % n)]
            client.call("GEOADD", "c", *places)
            search = ("GEORADIUS", "c", 0, 0, 9, "km", "STOREDIST", targets[0], "STORE", targets[1])
            sizes = [("ZCARD", key) for key in "abc"]
            stepwise = ("CLIENT", "NO-EVICT", "OFF")
            return client.pipeline([("MULTI",), stepwise, search, *sizes, ("EXEC",)])

    assert stored(server_pool.get(Configuration(shards=4))) == stored(oracle)


def test_scan_with_a_type_counts_each_key_as_one_hit(
    shards: int, machine_for: Callable[..., Machine]
) -> None:
    """A full SCAN with TYPE counts one keyspace hit per key, as in Redis.

    The shards can find more keys than fit in one reply. The next call then visits the surplus keys
    again, and must not count them twice.
    """
    pairs = [word for number in range(60) for word in (b"key%d" % number, b"v")]
    case = (
        Step(0, (command(b"MSET", *pairs),)),
        Step(0, (command(b"SCAN", b"TYPE", b"nosuchtype"),), iterate=True),
        Step(0, (command(b"SCAN", b"TYPE", b"string", b"COUNT", b"1"),), iterate=True),
        Step(0, (command(b"SCAN", b"TYPE", b"string", b"COUNT", b"1000"),), iterate=True),
        Step(0, (command(b"SCAN", b"TYPE", b"string", b"MATCH", b"key1*"),), iterate=True),
    )
    assert machine_for(Configuration(shards=shards), 2, accounts=True).run(case) is None


@pytest.mark.parametrize("resp", [2, 3])
def test_a_count_of_many_sketches_fails_at_its_first_invalid_key(replay: Replay, resp: int) -> None:
    days = [b"day%d" % number for number in range(12)]
    members = [b"%d" % number for number in range(3000)]
    loads = [command(b"PFADD", day, day, *members[: 3000 >> at]) for at, day in enumerate(days)]
    loads += command(b"SET", b"text", b"x"), command(b"RPUSH", b"list", b"x")
    loads += command(b"PFADD", b"broken", b"x"), command(b"APPEND", b"broken", b"\x7f")
    extras = [(b"none",), *permutations((b"text", b"list", b"broken"))]
    replay(
        resp,
        Step(0, tuple(loads)),
        *(Step(0, (command(b"PFCOUNT", *days[:6], *extra, *days[6:]),)) for extra in extras),
    )
