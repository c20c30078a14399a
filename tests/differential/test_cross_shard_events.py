"""Cross-shard requests emit the same keyspace events as Redis, in the same order."""

from __future__ import annotations

import shlex

import pytest

from tests.support.resp_client import parse
from tests.support.servers import Configuration

# With four shards, the keys a, b, c and d are all on different shards.
LINES = """
MSET a 1 b 2 c 3 d 4 {a}2 5
DEL d a b none c {a}2
MSETNX c 1 a 2 b 3
RENAME a b
RENAMENX b d
COPY d a
COPY c a REPLACE
BITOP OR b a none c
UNLINK a b c d
RPUSH a 1 2 3
LMOVE a b LEFT RIGHT
RPOPLPUSH b c
LMPOP 3 b c a LEFT
BRPOP b a 1
BLMOVE a d LEFT LEFT 1
SORT d STORE a
DEL d a
SADD a x
SMOVE a b x
SUNIONSTORE c a b d
SUNIONSTORE c b
SINTER d a b
SINTERSTORE c a b
ZUNIONSTORE d 2 a b
ZRANGESTORE a d 0 -1
ZMPOP 2 c a MIN
SPOP b
PFADD a x
PFMERGE c b a
"""
COMMANDS = [shlex.split(line) for line in LINES.strip().splitlines()]
BATCHABLE = [args for args in COMMANDS if args[0] != "SORT"]
SCRIPT = "\n".join(f"redis.call{tuple(args)} redis.call('PUBLISH', 'x', 1)" for args in BATCHABLE)
MEMBERS = [b"%0400d" % n for n in range(400)]
STREAMS = ["d", "a", "{d}2", "b"]
CASES = {
    "commands": COMMANDS,
    "exec": [["WATCH", "b"], ["MULTI"], *BATCHABLE, ["EXEC"]],
    "independent exec": [["MULTI"], *(["INCR", key] for key in "abcdcba"), ["EXEC"]],
    "script": [["EVAL", SCRIPT, 4, *"abcd"]],
    "undeclared keys": [["EVAL", SCRIPT, 0]],
    "exec with messages": [
        ["MULTI"],
        *(args for key in "dbca" for args in (["INCR", key], ["PUBLISH", "x", key])),
        ["COPY", "a", "b", "DB", 1],
        ["EXEC"],
    ],
    "consumer groups": [
        *(["XGROUP", "CREATE", key, "g", 0, "MKSTREAM"] for key in STREAMS),
        *(["XADD", key, 1, "f", "v"] for key in STREAMS),
        ["XREADGROUP", "GROUP", "g", "me", "STREAMS", *STREAMS, *">" * len(STREAMS)],
    ],
    "large values": [
        *(["SADD", key, *MEMBERS] for key in "ab"),
        ["SADD", "a", "x"],
        ["SMOVE", "a", "b", "x"],
        ["RENAME", "a", "c"],
        *[["SDIFFSTORE", "d", "b", "c"]] * 2,
        ["SDIFFSTORE", "d", "c", "b"],
        ["RENAME", "c", "b"],
    ],
}


def events_of(server, commands):
    with server.client() as client, server.client() as listener:
        client.call("CONFIG", "SET", "notify-keyspace-events", "KEAnm")
        try:
            listener.call("PSUBSCRIBE", "*")
            replies = [client.call(*args) for args in commands]
            client.call("PUBLISH", "end", "")
            events = []
            while not events or events[-1][0] != b"end":
                events.append([item.value for item in parse(listener.read_reply()).value[2:]])
        finally:
            client.call("CONFIG", "SET", "notify-keyspace-events", "")
    return events, replies


@pytest.mark.parametrize("case", CASES)
def test_events_come_in_the_order_of_redis(case, oracle, server_pool):
    ours = server_pool.get(Configuration(shards=4, workers=1))
    assert events_of(ours, CASES[case]) == events_of(oracle, CASES[case])


@pytest.mark.parametrize("case", CASES)
def test_so_do_those_of_writes_outside_a_batch(case, oracle, server_pool):
    def without_misses(server):
        events, replies = events_of(server, CASES[case])
        return [event for event in events if b"keymiss" not in b"".join(event)], replies

    ours = server_pool.get(Configuration(shards=4, workers=2))
    with ours.client() as monitor:
        monitor.call("MONITOR")  # MONITOR disables batching
        assert without_misses(ours) == without_misses(oracle)
