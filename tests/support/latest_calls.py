"""Seeded calls of the commands that came after Redis 8.8, and Redis 8.12's answers to them.

No oracle is that new, so the answers are recorded. To record them again, from an empty server:

    python -m tests.support.latest_calls PORT
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

from tests.support.command_info import LATEST_DATA_COMMANDS
from tests.support.resp_client import RespClient, parse

Call = list[str | int]
RECORDING = Path(__file__).parents[1] / "data" / "latest-replies.txt"
KEYS = ("a", "b", "c", "{a}x")  # three shards, one of which has two keys
EVENTS = "KAnoc"
JUNK = ("x", 0, -1, 3, "COUNT", "LIMIT", "nx", "MIN")
CALLS_PER_FAMILY = 200


def maybe(rng: Random, *options: Call) -> Call:
    return rng.choice(options) if rng.random() < 0.6 else []


def damaged(rng: Random, call: Call, fixed: int) -> Call:
    """Sometimes replace or add an argument, after the first `fixed`. The arity stays valid."""
    at = rng.randrange(fixed, len(call) + 1)
    return [*call[:at], rng.choice(JUNK), *call[at + 1 :]] if rng.random() < 0.12 else call


def lists(rng: Random) -> Call:
    ends = [*rng.choices(KEYS, k=2), *rng.choices(("LEFT", "right"), k=2)]
    count = [rng.choice(("COUNT", "exactly")), rng.randint(1, 5), rng.choice(("OBO", "bulk"))]
    return rng.choice(
        [
            ["RPUSH", rng.choice(KEYS), *rng.choices(("p", "q", "", "r\r\n", 7, -300), k=4)],
            ["LRANGE", rng.choice(KEYS), 0, -1],
            *[damaged(rng, ["LMOVEM", *ends, *maybe(rng, count)], 3)] * 2,
            damaged(rng, ["LMOVEM", *ends, *count], 3),
            ["BLMOVEM", *ends, "0.001", *maybe(rng, count)],
        ]
    )


def sorted_sets(rng: Random) -> Call:
    ends, end = rng.choices(KEYS, k=2), rng.choice(("MIN", "max"))
    members: Call = rng.choices(("p", "q", "r", "", 7, "s\r\n"), k=rng.randint(1, 4))
    scores = (1, 2, 2, 3, "0.1", "-inf", "inf", "1e300")
    count = maybe(rng, ["COUNT", rng.randint(1, 4)])
    scored = [word for member in members for word in (rng.choice(scores), member)]
    interval = [rng.choice(("-inf", 1, "(1")), rng.choice(("+inf", 2, "(3"))]
    named = [*maybe(rng, ["NX"], ["xx"]), "MEMBERS", len(members), *members]
    return rng.choice(
        [
            *[["ZADD", rng.choice(KEYS), *scored]] * 2,
            ["ZRANGE", rng.choice(KEYS), 0, -1, "WITHSCORES"],
            damaged(rng, ["ZMOVE", *ends, end, *count], 3),
            damaged(rng, ["ZMOVE", *ends, "BYSCORE", *interval, *count], 3),
            ["BZMOVE", *ends, end, "0.001", *count],
            *[damaged(rng, ["ZMOVEMEMBER", *ends, *named], 3)] * 2,
        ]
    )


def counts(rng: Random) -> Call:
    keys = rng.choices((*KEYS, "missing"), k=rng.randint(1, 5))
    sets = [len(keys), *keys, *maybe(rng, ["LIMIT", rng.randrange(6)])]
    return rng.choice(
        [
            ["SADD", rng.choice(KEYS), *rng.choices([*range(12), *"pqrst"], k=3)],
            damaged(rng, ["SUNIONCARD", *sets, *maybe(rng, [], ["APPROX"])], 2 + len(keys)),
            damaged(rng, ["SDIFFCARD", *sets], 2 + len(keys)),
        ]
    )


def bitmaps(rng: Random) -> Call:
    key = rng.choice(KEYS)
    options = [maybe(rng, ["BIT"], ["byte"]), maybe(rng, ["LIMIT", rng.randint(1, 5)])]
    options.append(maybe(rng, [], ["ZEROS"]))
    words = [word for option in rng.sample(options, 3) for word in option]
    read = ["BITRANGEINTARRAY", key, rng.randint(-9, 4), rng.randint(-5, 20), *words]
    return rng.choice([["SETBIT", key, rng.randrange(24), 1], *[damaged(rng, read, 2)] * 2])


def imports(rng: Random) -> Call:
    key, name = rng.choice(KEYS), rng.choice(("one", "two", "*1\r\n$9\r\nf"))
    return rng.choice(
        [
            *[["HIMPORT", "PREPARE", name, *rng.choices(("f", "g", "", 7, "$1"), k=2)]] * 2,
            *[["HIMPORT", "SET", key, name, *rng.choices((1, "v"), k=rng.choice((1, 2, 2)))]] * 4,
            rng.choice([["HIMPORT", "DISCARD", name], ["HIMPORT", "DISCARDALL"]]),
            ["HMGET", key, "f", "g", "", 7, "$1"],
            rng.choice([["PEXPIREAT", key, 1 << 45], ["PEXPIRETIME", key]]),
        ]
    )


def streams(rng: Random) -> Call:
    keys = rng.sample(KEYS, rng.randint(1, 4))
    limits = [
        *maybe(rng, [], ["COUNT", rng.randint(1, 3)]),
        *maybe(rng, ["MAXCOUNT", rng.randint(0, 6)]),
        *maybe(rng, ["maxsize", rng.randint(1, 250)]),
        *maybe(rng, [], ["BLOCK", 1]),
    ]
    group = ["XREADGROUP", "GROUP", "g", rng.choice("uv"), *limits, "STREAMS", *keys]
    return rng.choice(
        [
            *[["XADD", keys[0], "1-*", "f", "v" * rng.randrange(30)]] * 4,
            *[["XGROUP", "CREATE", keys[0], "g", 0, "MKSTREAM"]] * 2,
            *[["XREAD", *limits, "STREAMS", *keys, *rng.choices((0, "1-2", "+"), k=len(keys))]] * 2,
            *[[*group, *rng.choices((">", ">", 0), k=len(keys))]] * 3,
            ["XPENDING", keys[0], "g"],
        ]
    )


def overwrites(rng: Random) -> Call:
    key, other = rng.sample(KEYS, 2)
    return rng.choice(
        [
            ["SET", key, 1, *maybe(rng, ["XX"], ["GET"], ["PXAT", 1 << 45])],
            ["MSET", key, 1, other, 2],
            ["MSETEX", 2, key, 1, other, 2, "PXAT", 1 << 45],
            ["INCREX", key, "PXAT", 1 << 45],
            [rng.choice(("INCRBYFLOAT", "APPEND", "GETSET")), key, 1],
            ["SADD", key, *range(rng.choice((1, 200)))],
            [rng.choice(("SUNIONSTORE", "SDIFFSTORE", "RENAME")), key, other],
            ["ZUNIONSTORE", key, 1, other],
            ["SORT", other, "STORE", key],
            ["BITOP", "NOT", key, other],
            ["COPY", other, key, "REPLACE"],
        ]
    )


FAMILIES: dict[str, Callable[[Random], Call]] = {
    one.__name__: one for one in (lists, sorted_sets, counts, bitmaps, imports, streams, overwrites)
}


def calls_of(family: str, seed: int = 0, count: int = CALLS_PER_FAMILY) -> Iterator[Call]:
    """Yield a family's calls, among which a key is sometimes of the wrong type for a while."""
    rng = Random(f"{family}{seed}")
    for at in range(count):
        if at % 50 in (35, 45):
            yield ["DEL", "b"]
        if at % 50 == 35:
            yield ["RPUSH", "b", 1] if family in ("bitmaps", "overwrites") else ["SET", "b", 1]
        yield FAMILIES[family](rng)


def shown(reply: bytes) -> str:
    return reply.replace(b"\r\n", b" ").decode("ascii", "backslashreplace").rstrip()


def events_since(subscriber: RespClient, client: RespClient) -> str:
    """Return the keyspace events that have been published, as "key:event" words."""
    client.call("PUBLISH", "end", "")
    events = []
    while (message := [one.value for one in parse(subscriber.read_reply()).value])[2] != b"end":
        events.append(b"%b:%b" % (message[2].partition(b":")[2], message[3]))
    return b" ".join(events).decode()


def subscribe(subscriber: RespClient) -> None:
    subscriber.call("CONFIG", "SET", "notify-keyspace-events", EVENTS)
    subscriber.call("PSUBSCRIBE", "__keyspace@0__:*")
    subscriber.call("PSUBSCRIBE", "end")


def command_info(client: RespClient) -> list[str]:
    return [shown(client.call("COMMAND", "INFO", name)) for name in LATEST_DATA_COMMANDS]


def recorded(family: str) -> list[list[str]]:
    """Return [RESP2 reply, RESP3 reply, events] for each call of a family."""
    rows = [line.split("\t") for line in RECORDING.read_text().splitlines()]
    return [[two, three or two, events] for name, two, three, events in rows if name == family]


def record(port: int) -> Iterator[str]:
    with RespClient(port) as client:
        yield from (f"info\t{reply}\t\t\n" for reply in command_info(client))
    for family in FAMILIES:
        with RespClient(port) as client, RespClient(port) as subscriber:
            client.call("FLUSHALL")
            subscribe(subscriber)
            first = [
                (shown(client.call(*call)), events_since(subscriber, client))
                for call in calls_of(family)
            ]
        with RespClient(port) as client:
            client.pipeline([["FLUSHALL"], ["HELLO", 3]])
            for call, (two, events) in zip(calls_of(family), first, strict=True):
                three = shown(client.call(*call))
                yield f"{family}\t{two}\t{'' if three == two else three}\t{events}\n"


if __name__ == "__main__":
    RECORDING.write_text("".join(record(int(sys.argv[1]))))
