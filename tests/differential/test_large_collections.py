"""Sorts and set algebra answer as Redis does on collections beyond the compact encodings."""

from random import Random

import pytest

from tests.support.resp_client import parse

SORTED = [
    *(
        f"{command} 2 {keys} {options}"
        for command in ("ZUNIONSTORE out", "ZINTERSTORE out")
        for keys in ("za zb", "za names", "names others")
        for options in ("", "WEIGHTS 0.1 -3", "WEIGHTS 0 0", "AGGREGATE MAX")
    ),
    "ZDIFFSTORE out 2 za zb",
    "ZRANGESTORE out za 0 -1",
    "ZRANGESTORE out zb 3 -3 REV",
    "COPY za out REPLACE",
    "GEOSEARCHSTORE out places FROMLONLAT 13.2 52.2 BYRADIUS 500 km",
    "GEOSEARCHSTORE out places FROMLONLAT 13.2 52.2 BYRADIUS 500 km DESC COUNT 130",
]
READS = [
    "ZUNION 2 za zb WITHSCORES",
    *(
        f"SORT {source} {order} {limit}"
        for source in ("numbers", "numbers ALPHA", "texts ALPHA", "names BY weight:*", "za ALPHA")
        for order in ("ASC", "DESC")
        for limit in ("", "LIMIT 0 1", "LIMIT 7 20")
    ),
    *(
        f"GEOSEARCH places FROMLONLAT 13.2 52.2 BYBOX 50 70 km {options} WITHDIST"
        for options in ("", "ASC", "DESC", "COUNT 5", "DESC COUNT 20", "ASC COUNT 20 ANY")
    ),
]
SETS = "names", "others", "integers", "evens", "mixed", "long", "missing"


def fill(size):
    random = Random(size)
    scores = "0", "-0", "1", "2.5", "-7", "inf", "1e300"
    for at in range(size):
        yield "ZADD", "za", random.choice(scores), f"member:{at}"
        yield "ZADD", "zb", random.uniform(-9, 9), f"member:{at * 2}"
        yield "SADD", "names", f"member:{at}"
        yield "SADD", "others", f"member:{at * 3}"
        yield "SADD", "integers", at
        yield "SADD", "evens", at * 2
        yield "SADD", "mixed", at if at % 5 else f"member:{at}"
        yield "SADD", "long", f"member:{at}".ljust(200 if at % 9 == 0 else 0, "x")
        yield "SET", f"weight:member:{at}", random.randrange(9)
        yield "RPUSH", "numbers", random.choice(["%d", "%d.0", "-%d.25", "%de1"]) % (at % 40)
        yield "RPUSH", "texts", "a long common prefix" + "ab"[at % 2] * random.randrange(12)
        yield "GEOADD", "places", 13 + random.random() / 2, 52 + random.random() / 2, f"shop:{at}"


@pytest.fixture(params=[17, 128, 129, 256, 258, 512, 513, 1100])
def clients(request, oracle, connect):
    with oracle.client() as redis:
        for client in (ours := connect()), redis:
            client.pipeline(fill(request.param))
        yield ours, redis


def test_sorted_results_equal_those_of_redis(clients):
    stored = ("ZRANGE", "out", 0, -1, "WITHSCORES"), ("OBJECT", "ENCODING", "out")
    lookups = ("ZRANK", "out", "member:6"), ("ZREM", "out", "member:12", "shop:1"), ("ZCARD", "out")
    for command in SORTED:
        ours, redis = (client.pipeline([command.split(), *stored, *lookups]) for client in clients)
        assert ours == redis, command
    for command in READS:
        ours, redis = (client.call(*command.split()) for client in clients)
        assert ours == redis, command


@pytest.mark.parametrize("operation", ["SUNION", "SINTER", "SDIFF"])
def test_set_algebra_equals_that_of_redis(clients, operation):
    def members(reply):
        return sorted(member.value for member in parse(reply).value)

    def outcome(client, keys):
        count, encoding, stored, direct = client.pipeline(
            [
                (operation + "STORE", "out", *keys),
                ("OBJECT", "ENCODING", "out"),
                ("SMEMBERS", "out"),
                (operation, *keys),
            ]
        )
        return count, encoding, members(stored), members(direct)

    for first, second in zip(SETS * 2, (*SETS[1:], SETS[0], *SETS[3:], *SETS[:3]), strict=True):
        ours, redis = (outcome(client, (first, second)) for client in clients)
        assert ours == redis, (first, second)


def test_an_intersection_of_large_sets_adds_its_scores_in_the_order_of_redis(oracle, connect):
    """Shards trim the large sources, which must not change their order by size."""
    random, sizes = Random(1), {"time": 6000, "wins": 5000, "kills": 4000, "friends": 200}
    calls = []
    for key, size in sizes.items():
        scores = "0.1", "0.7", "1.3", "2.9", "inf" if key == "wins" else "0.3"
        members = range(0, size * 7, 7) if key == "friends" else range(size)
        calls.append(["ZADD", key, *(x for at in members for x in (random.choice(scores), at))])
    for weights in "", "WEIGHTS .1 .2 .3 .4", "WEIGHTS 1 0 1 0", "WEIGHTS 1 0 1 1 AGGREGATE MAX":
        for keys in map(" ".join, (sizes, reversed(sizes))):
            calls += [f"ZINTER 4 {keys} {weights} WITHSCORES".split()]
            calls += [f"ZINTERSTORE out 4 {keys} {weights}".split()]
            calls += [("ZRANGE", "out", 0, -1, "WITHSCORES")]
    calls += [
        ("ZINTER", 2, "time", "wins", *tail) for tail in (["WEIGHTS", 1], ["SHARDIS.LENGTHS", 1, 2])
    ]
    with oracle.client() as redis:
        assert connect().pipeline(calls) == redis.pipeline(calls)
