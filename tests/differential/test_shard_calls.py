"""Run random commands on one shard and on Redis, and compare the replies and counters.

The counters are the dirty count, and the keyspace hits and misses.
"""

from __future__ import annotations

import re
from random import Random

import pytest

from tests.differential import geo_and_bitmaps
from tests.support.handlers import refusal
from tests.support.resp_client import parse
from tests.support.shard import Shard
from tests.support.soak import scaled

pytestmark = pytest.mark.long

COMMANDS = scaled(3_000, 6_000)
KEYS = ["a", "b", "c", "d", "e"]
NUMBERS = [*map(str, range(-4, 8)), "x", "", "100", "01", "9223372036854775807"]
TEXTS = [
    "",
    "1",
    "2",
    "-7",
    "007",
    "x",
    "x\0y",
    "x\0a",
    "y",
    "10",
    "3",
    "12345678901234567",
    "z" * 90,
]
SCORES = ["0", "1", "1.5", "-2", "inf", "-inf", "(1", "(1.5", "nan", ""]
IDS = ["$", "1-1", "3", "5-2", "0", "-", "+", "(3-1", "4-", "x", "18446744073709551615"]
POLICIES = ["KEEPREF", "delref", "ACKED", "x"]
GROUPS = ["g", "h", "", "i" * 30]

# Placeholders for random args: k key, n number, t text, s score, i and j ID, g group or consumer, p
# policy, d idle time. All other args are literal.
FAMILIES = {
    "lists": """
        RPUSH k t t t t ; LPUSH k t t ; RPUSH k t ; RPUSH k 3 1 2 10 -5 ; SADD k t t ; DEL k
        LRANGE k 0 -1 ; RPOP k n
        SORT k ; SORT k ALPHA ; SORT k DESC LIMIT n n ; SORT_RO k ALPHA LIMIT n n ASC
        SORT k LIMIT n ; SORT k ALPHA DESC ; SORT k BY nosort ; SORT_RO k ALPHA STORE a
    """,
    "zsets": """
        ZADD k s t ; ZADD k 0 x 0 y 0 1 0 10 0 z ; ZADD k 1 t 2 t 3 t ; SADD k t t ; DEL k
        ZRANDMEMBER k 1000 ; ZRANDMEMBER k 1000 WITHSCORES ; ZRANDMEMBER k 0 ; ZRANDMEMBER k x
        ZRANDMEMBER k 5 t ; ZRANDMEMBER k 9223372036854775807 WITHSCORES
    """,
    "streams": """
        XADD k i f v ; XADD k * f v ; XADD k 5-* f v ; SADD k t ; DEL k ; XDEL k i ; XLEN k
        XGROUP CREATE k g i ; XGROUP CREATE k g i MKSTREAM ; XGROUP CREATE k g i ENTRIESREAD n
        XGROUP SETID k g i ; XGROUP SETID k g i ENTRIESREAD n ; XGROUP DESTROY k g
        XGROUP CREATECONSUMER k g g ; XGROUP DELCONSUMER k g g ; XSETID k i ; XSETID k i x
        XSETID k i ENTRIESADDED n ; XPENDING k g ; XPENDING k g i i n ; XPENDING k g i i n g
        XPENDING k g IDLE d i i n ; XPENDING k g i ; XINFO GROUPS k ; XINFO CONSUMERS k g
        XINFO STREAM k ; XREADGROUP GROUP g g COUNT 2 STREAMS k > ; XACK k g i i
        XREADGROUP GROUP g g STREAMS k 0 ; XINFO STREAM k FULL ; XCLAIM k g g 0 i i
        XREAD COUNT n STREAMS k k j j ; XREADGROUP NOACK GROUP g g STREAMS k k > j
    """,
    "deletions": """
        XADD k i f v ; XADD k 5-* f v ; SADD k t ; DEL k ; XGROUP CREATE k g i MKSTREAM
        XREADGROUP GROUP g g COUNT 2 STREAMS k > ; XACK k g i i ; XPENDING k g ; XRANGE k - +
        XDELEX k p IDS 2 i i ; XDELEX k IDS n i ; XACKDEL k g p IDS 2 i i ; XACKDEL k g IDS 1 i
    """,
    "strings": """
        SET k t ; SET k t PX 100000000 ; DEL k ; DEL k k
        COPY k k ; COPY k k REPLACE ; COPY k k DB 1 ; COPY k k REPLACE x ; COPY k k t
        RPUSH k t ; ZADD k 1 t ; GET k ; TYPE k ; EXISTS k k ; STRLEN k
    """,
}
POOLS = {"k": KEYS, "n": NUMBERS, "t": TEXTS, "s": SCORES, "i": IDS, "g": GROUPS, "p": POLICIES}
POOLS["d"] = ["0", "-4", "x", "", "01", "100000000", "9223372036854775807"]
POOLS["j"] = [id for id in IDS if id != "+"]  # Redis 7.2 has no XREAD +
SMALL = {"list-max-listpack-size": 3, "zset-max-listpack-entries": 3, "stream-node-max-entries": 2}
CALLS: list[list[bytes | str | int]] = [
    ["SET", "k", "v"], ["GET", "k"], ["GET", "none"], ["SET", "k", "v", "NX"],
    ["SET", "k", "w", "GET"], ["SET", "k", "v", "EX", "100"], ["TTL", "k"],
    ["SET", "k", "v", "KEEPTTL"], ["PTTL", "k"], ["SET", "k", "v", "EX", "0"],
    ["SET", "k", "v", "NX", "XX"], ["SET", "n", "10"], ["INCR", "n"], ["DECR", "n"],
    ["INCRBY", "n", "5"], ["DECRBY", "n", "x"], ["INCR", "k"], ["APPEND", "k", "more"],
    ["STRLEN", "k"], ["STRLEN", "none"], ["GETRANGE", "k", "1", "-2"],
    ["SETRANGE", "k", "1", "zz"], ["MSET", "a", "1", "b", "2"], ["MGET", "a", "b", "none"],
    ["EXISTS", "a", "a", "none"], ["DEL", "a", "none"], ["UNLINK", "b"], ["TYPE", "k"],
    ["TYPE", "none"], ["SETNX", "k", "x"], ["GETSET", "k", "y"], ["GETDEL", "k"],
    ["SETEX", "k", "10", "v"], ["PSETEX", "k", "0", "v"], ["EXPIRE", "k", "100"],
    ["PERSIST", "k"], ["EXPIRE", "none", "1"], ["INCRBYFLOAT", "n", "0.5"], ["INCR", "n"],
    ["TOUCH", "n"], ["RENAME", "n", "m"], ["RENAME", "n", "m"], ["DBSIZE"], ["GETEX", "m"],
]  # fmt: skip

COUNTERS = (b"rdb_changes_since_last_save", b"keyspace_hits", b"keyspace_misses")
# Parts of replies that depend on the clock or on the radix tree's layout.
VARIABLE = {
    b"XINFO": rb"(idle|inactive|radix-tree-nodes)\r\n:\d+|:\d{13}\r",
    b"XPENDING": rb":\d+\r\n(?=:)",
    b"TTL": rb"\d+",
    b"PTTL": rb"\d+",
}


def comparable(args, reply):
    if args[0].startswith(b"SORT") and reply.startswith(b"*"):
        words = [one.value for one in parse(reply).value]
        if b"nosort" in args:  # a set has no order
            return sorted(words)
        return [word.partition(b"\0")[0] for word in words]  # elements equal up to a NUL are ties
    return re.sub(VARIABLE[args[0]], b"", reply) if args[0] in VARIABLE else reply


def counters(client):
    info = client.call("INFO", "persistence", "stats")
    return [int(re.search(name + rb":(\d+)", info)[1]) for name in COUNTERS]


def compare(oracle, calls, resp, limits):
    """Run `calls` on an in-process shard and on Redis, and assert that the replies match.

    `limits` are config settings for both, such as list-max-listpack-size. Return how much the dirty
    count, keyspace hits and keyspace misses grew, as (our three numbers, Redis's).
    """
    shard = Shard()
    shard.keyspace.set_limits(limits)
    sent, ours = [], []
    for call in calls:
        args = [word.encode() for word in call]
        if not refusal(args):
            reply = shard.call(*args, resp=resp)
            if args[0] == b"XADD" and args[2] == b"*" and reply.startswith(b"$"):
                args[2] = parse(reply).value
            sent.append(args)
            ours.append(reply)
            if len(sent) % 100 == 0:
                shard.now_ms += 1
                shard.keyspace.check()
    with oracle.client() as client:
        usual = {name: parse(client.call("CONFIG", "GET", name)).value[1].value for name in limits}
        client.call("HELLO", resp)
        before = counters(client)
        client.pipeline(("CONFIG", "SET", *limit) for limit in limits.items())
        theirs = client.pipeline(sent)
        client.pipeline(("CONFIG", "SET", *limit) for limit in usual.items())
        grown = [now - then for now, then in zip(counters(client), before, strict=True)]
    for number, (args, *replies) in enumerate(zip(sent, ours, theirs, strict=True)):
        assert comparable(args, replies[0]) == comparable(args, replies[1]), (number, args)
    return [shard.keyspace.changes, shard.keyspace.hits, shard.keyspace.misses], grown


def drawn(family, random):
    lines = FAMILIES[family].strip().splitlines()
    templates = [words.split() for line in lines for words in line.split(" ; ")]
    for _ in range(COMMANDS):
        yield [random.choice(POOLS.get(word, [word])) for word in random.choice(templates)]


@pytest.fixture
def redis72(oracle, monkeypatch):
    monkeypatch.setattr("protocol.version.REPORTED.has_74", False)
    return oracle


@pytest.mark.parametrize(("resp", "limits"), [(2, {}), (2, SMALL), (3, {}), (3, SMALL)])
@pytest.mark.parametrize("family", ["lists", "zsets", "streams", "strings"])
def test_calls_from_templates_behave_as_in_redis(redis72, family, resp, limits):
    calls = drawn(family, Random(f"{family} {resp} {bool(limits)}"))
    ours, theirs = compare(redis72, calls, resp, limits)
    assert ours == theirs


@pytest.mark.parametrize(("resp", "limits"), [(2, {}), (2, SMALL), (3, {}), (3, SMALL)])
def test_stream_deletions_reply_as_in_redis_8(redis8, resp, limits):
    """Random commands that delete stream entries get the same replies as from Redis 8.

    The keyspace stats are not compared, because they are known to differ. For example, Redis counts
    XACKDEL's lookup as a read.
    """
    compare(redis8, drawn("deletions", Random(f"{resp} {bool(limits)}")), resp, limits)


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("family", [geo_and_bitmaps.geo_command, geo_and_bitmaps.bitmap_command])
def test_geo_and_bitmap_calls_behave_as_in_redis(redis72, family, resp):
    random, keys = Random(resp), geo_and_bitmaps.KEYS
    calls = [["SET", "string", "text"]]
    calls += [family(random) if number % 400 else ["DEL", *keys[:3]] for number in range(4000)]
    for key in keys:
        calls += ["GET", key], ["ZRANGE", key, "0", "-1", "WITHSCORES"], ["OBJECT", "ENCODING", key]
    ours, theirs = compare(redis72, calls, resp, {})
    assert ours == theirs


@pytest.mark.parametrize("resp", [2, 3])
def test_common_string_calls_behave_as_in_redis(redis72, resp):
    ours, theirs = compare(redis72, CALLS, resp, {})
    assert ours == theirs
