"""Sorted set and geo commands: their replies, and the side effects that they report."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random

import pytest

from tests.support.handlers import Handlers
from tests.support.resp_client import encode
from tests.unit.shards.execution.batch.test_executor import Shard

Call = Callable[..., bytes]
SYNTAX = b"-ERR syntax error\r\n"
NOT_FLOAT = b"-ERR value is not a valid float\r\n"
NOT_INTEGER = b"-ERR value is not an integer or out of range\r\n"
WRONG_TYPE = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"
SCORES = b"-ERR min or max is not a float\r\n"
MEMBERS = b"-ERR min or max not valid string range item\r\n"
GT_LT_NX = b"-ERR GT, LT, and/or NX options at the same time are not compatible\r\n"


@pytest.fixture
def call() -> Call:
    return Shard().call


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("ZADD z 1 a 2", SYNTAX),
        ("ZADD z NX CH", SYNTAX),
        (
            "ZADD z NX XX 1 a",
            b"-ERR XX and NX options at the same time are not compatible\r\n",
        ),
        ("ZADD z GT LT 1 a", GT_LT_NX),
        ("ZADD z nx gt 1 a", GT_LT_NX),
        (
            "ZADD z INCR 1 a 2 b",
            b"-ERR INCR option supports a single increment-element pair\r\n",
        ),
        ("ZADD z 1 a nan b", NOT_FLOAT),
        ("ZINCRBY z x a", NOT_FLOAT),
        ("ZINCRBY z ch a", SYNTAX),
        ("ZINCRBY z -inf top", b"-ERR resulting score is not a number (NaN)\r\n"),
        ("ZADD z INCR -inf top", b"-ERR resulting score is not a number (NaN)\r\n"),
        ("ZRANK z a b", SYNTAX),
        ("ZRANK z a b c", b"-ERR wrong number of arguments for 'zrank' command\r\n"),
        ("ZCOUNT z a 1", SCORES),
        ("ZLEXCOUNT z a [b", MEMBERS),
        ("ZRANGE z a 1", NOT_INTEGER),
        ("ZRANGE z 0 1 BYSCORE BYLEX", SYNTAX),
        ("ZRANGE z 0 1 LIMIT 0", SYNTAX),
        (
            "ZRANGE z 0 1 LIMIT 0 1",
            b"-ERR syntax error, LIMIT is only supported in combination with either BYSCORE or "
            b"BYLEX\r\n",
        ),
        (
            "ZRANGE z - + BYLEX WITHSCORES",
            b"-ERR syntax error, WITHSCORES not supported in combination with BYLEX\r\n",
        ),
        ("ZREVRANGE z 0 1 REV", SYNTAX),
        ("ZRANGEBYSCORE z (x 1", SCORES),
        ("ZRANGESTORE y z 0 1 WITHSCORES", SYNTAX),
        ("ZREMRANGEBYRANK z 0 x", NOT_INTEGER),
        ("ZPOPMIN z 1 2", SYNTAX),
        ("ZPOPMIN z -1", b"-ERR value is out of range, must be positive\r\n"),
        ("ZMPOP 0 z MIN", b"-ERR numkeys should be greater than 0\r\n"),
        ("ZMPOP 1 z MID", SYNTAX),
        ("ZMPOP 1 z MIN COUNT 0", b"-ERR count should be greater than 0\r\n"),
        ("BZPOPMIN z x", b"-ERR timeout is not a float or out of range\r\n"),
        ("BZMPOP -1 1 z MIN", b"-ERR timeout is negative\r\n"),
        ("ZRANDMEMBER z 1 x", SYNTAX),
        ("ZSCAN z 0 COUNT 0", SYNTAX),
        ("ZSCAN z x", b"-ERR invalid cursor\r\n"),
        ("ZUNION 0 z", b"-ERR at least 1 input key is needed for 'zunion' command\r\n"),
        ("ZUNION 2 z", SYNTAX),
        ("ZUNION 1 z WEIGHTS x", b"-ERR weight value is not a float\r\n"),
        ("ZUNION 1 z AGGREGATE AVG", SYNTAX),
        ("ZUNIONSTORE y 1 z WITHSCORES", SYNTAX),
        ("ZINTERCARD 1 z LIMIT -1", b"-ERR LIMIT can't be negative\r\n"),
        ("ZDIFF 1 z WEIGHTS 1", SYNTAX),
        ("ZADD s 1 a", WRONG_TYPE),
        ("ZUNION 2 z s", WRONG_TYPE),
        (
            "GEOADD z 181 0 a",
            b"-ERR invalid longitude,latitude pair 181.000000,0.000000\r\n",
        ),
        ("GEODIST z a b yd", b"-ERR unsupported unit provided. please use M, KM, FT, MI\r\n"),
        ("GEORADIUS z 0 0 x km", b"-ERR need numeric radius\r\n"),
        ("GEORADIUS z 0 0 1 km COUNT 0", b"-ERR COUNT must be > 0\r\n"),
        ("GEORADIUS z 0 0 1 km ANY", b"-ERR the ANY argument requires COUNT argument\r\n"),
        ("GEORADIUSBYMEMBER z none 1 km", b"-ERR could not decode requested zset member\r\n"),
        (
            "GEOSEARCH z BYRADIUS 1 km ASC COUNT 1",
            b"-ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for GEOSEARCH\r\n",
        ),
    ],
)
def test_mistakes_are_told_as_redis_does_and_change_nothing(
    call: Call, command: str, error: bytes
) -> None:
    call("ZADD", "z", "1", "a", "inf", "top")
    call("SET", "s", "v")
    assert call(*command.split()) == error
    assert call("ZRANGE", "z", 0, -1) == b"*2\r\n$1\r\na\r\n$3\r\ntop\r\n"


def test_pairs_are_flat_in_resp2_and_nested_in_resp3(call: Call) -> None:
    call("ZADD", "z", "1.5", "a", "2", "b")
    assert call("ZRANGE", "z", 0, 0, "WITHSCORES") == b"*2\r\n$1\r\na\r\n$3\r\n1.5\r\n"
    assert call("ZRANGE", "z", 0, 0, "WITHSCORES", resp=3) == b"*1\r\n*2\r\n$1\r\na\r\n,1.5\r\n"
    assert call("ZSCORE", "z", "none", resp=3) == b"_\r\n"
    assert call("ZRANK", "z", "b", "WITHSCORE", resp=3) == b"*2\r\n:1\r\n,2\r\n"
    assert call("ZRANK", "z", "none", "WITHSCORE") == b"*-1\r\n"
    assert call("ZPOPMIN", "z", resp=3) == b"*2\r\n$1\r\na\r\n,1.5\r\n"
    assert call("ZPOPMIN", "z", 5, resp=3) == b"*1\r\n*2\r\n$1\r\nb\r\n,2\r\n"
    assert call("EXISTS", "z") == b":0\r\n"


def test_a_skip_list_may_stand_where_its_listpack_stood(call: Call) -> None:
    """Converting a sorted set works even if the skip list gets the listpack's old address.

    That can happen when one ZADD first reallocates the listpack, and then converts it.
    """
    for size in range(1, 60):
        key = f"z{size}"
        call("ZADD", key, 0, "first")
        pairs = [word for i in range(size) for word in (i, f"m{i}")]
        call("ZADD", key, *pairs, 1, "long" * 20)
        assert call("ZCARD", key) == b":%d\r\n" % (size + 2)
        assert call("OBJECT", "ENCODING", key) == b"$8\r\nskiplist\r\n"
        assert call("ZSCORE", key, "long" * 20) == b"$1\r\n1\r\n"


class Recorder:
    """Runs commands, and collects in `logged` those that are rewritten for the AOF.

    `logged` has the rewritten form. Commands that are logged unchanged are left out.
    """

    def __init__(self) -> None:
        self.shard = Handlers()
        self.logged: list[list[bytes]] = []

    def run(self, command: str) -> list[tuple[bytes, int]]:
        words = command.encode().split()
        self.shard.run(*words)
        self.logged += [args for args in self.shard.propagated if args != words]
        return [(event, count) for event, _, count in self.shard.counted_events]


def test_events_are_those_of_redis() -> None:
    recorder = Recorder()
    assert recorder.run("ZADD z 1 a 2 b 3 c") == [(b"zadd", 3)]
    assert recorder.run("ZADD z 1 a") == []
    assert recorder.run("ZINCRBY z 5 a") == [(b"zincr", 1)]
    assert recorder.run("ZINCRBY z 0 a") == []
    assert recorder.run("ZRANGESTORE y z 0 -1") == [(b"zrangestore", 1)]
    assert recorder.run("ZUNIONSTORE y 1 none") == [(b"del", 1)]
    assert recorder.run("ZREM z a none") == [(b"zrem", 1)]
    assert recorder.run("ZREMRANGEBYRANK z 0 0") == [(b"zremrangebyrank", 1)]
    assert recorder.logged == []
    assert recorder.run("BZPOPMIN z 0") == [(b"zpopmin", 1), (b"del", 0)]
    assert recorder.run("GEOADD z 1 1 a") == [(b"zadd", 1)]
    assert recorder.run("ZMPOP 1 z MAX COUNT 9") == [(b"zpopmax", 1), (b"del", 0)]
    assert recorder.logged == [
        [b"ZPOPMIN", b"z"],
        [b"zadd", b"z", b"3377822707026402", b"a"],
        [b"ZPOPMAX", b"z", b"1"],
    ]


@pytest.mark.parametrize("sizes", [(700, 40, 300), (40, 700, 300), (300, 300, 0)])
def test_algebra_over_large_sets_follows_a_model(sizes: tuple[int, ...]) -> None:
    rng, shard = Random(sum(sizes)), Handlers()
    models = [{b"%d" % n: rng.randrange(9) for n in rng.sample(range(900), size)} for size in sizes]
    for key, model in zip("abc", models, strict=True):
        for member, score in model.items():
            shard.run("ZADD", key, score, member)
    first, second, third = map(set, models)
    for name, members, counted in (
        ("ZUNIONSTORE", first | second | third, models),
        ("ZINTERSTORE", first & second & third, models),
        ("ZDIFFSTORE", first - second - third, models[:1]),
    ):
        assert shard.run(name, "out", 3, *"abc") == b":%d\r\n" % len(members)
        pairs = sorted((sum(model.get(one, 0) for model in counted), one) for one in members)
        words = [word for score, member in pairs for word in (member, b"%d" % score)]
        assert shard.run("ZRANGE", "out", 0, -1, "WITHSCORES") == encode(*words)
    shard.keyspace.check()


def test_a_few_members_of_a_large_set_are_distinct() -> None:
    shard = Handlers()
    shard.run("ZADD", "z", *(word for n in range(600) for word in (n, f"m{n}")))
    draws = [set(shard.run("ZRANDMEMBER", "z", 128).split()[2::2]) for _ in range(60)]
    assert {len(draw) for draw in draws} == {128}
    assert len(set().union(*draws)) == 600


def test_a_random_member_of_a_large_set_is_a_fair_choice() -> None:
    """200,000 draws from 200 members pass a chi-square test for uniformity."""
    shard = Handlers()
    shard.run("ZADD", "z", *(word for n in range(200) for word in (n, f"m{n}")))
    counts = Counter(
        member for _ in range(200) for member in shard.run("ZRANDMEMBER", "z", -1000).split()[2::2]
    )
    assert len(counts) == 200
    assert sum((count - 1000) ** 2 / 1000 for count in counts.values()) < 290


@pytest.mark.parametrize("kind", ["S", "Z"])
def test_members_are_not_hashed_as_keys_are(kind) -> None:
    """In the order of their hashes, they would make the keyspace's linear probing quadratic."""
    shard = Handlers()
    for n in range(3000):
        shard.run("SET", f"{{t}}{n}", 1)
        shard.run(f"{kind}ADD", "names", *[1] * (kind == "Z"), f"{{t}}{n}")
    keys, members = (
        {word for word in shard.run(*scan, 0, "COUNT", 200).split() if word.startswith(b"{t}")}
        for scan in (["SCAN"], [f"{kind}SCAN", "names"])
    )
    assert min(len(keys), len(members)) >= 100
    assert len(keys & members) < 50


@pytest.mark.parametrize("count", [100, 500])
@pytest.mark.parametrize("name", ["{}", "m{}", "{:0>120}", "{:0>300}"])
@pytest.mark.parametrize("store", ["ZRANGESTORE z z 0 -1 REV", "ZUNIONSTORE z 2 z same"])
def test_a_result_may_replace_the_set_that_it_borrows_its_members_from(count, name, store):
    shard, names = Handlers(), [name.format(10**17 + n) for n in range(count)]
    shard.run("ZADD", "z", *(word for n, one in enumerate(names) for word in (n // 3, one)))
    shard.run("SADD", "same", *names)
    before = shard.run("ZRANGE", "z", 0, -1, "WITHSCORES")
    weights = ["WEIGHTS", 1, 0] if "same" in store else []
    assert shard.run(*store.split(), *weights) == b":%d\r\n" % count
    assert shard.run("ZRANGE", "z", 0, -1, "WITHSCORES") == before
    assert shard.run("ZRANK", "z", names[-1]) == b":%d\r\n" % (count - 1)


@pytest.mark.parametrize("limit", [-1, 1, 61, 62, 63, 200])
@pytest.mark.parametrize("is_reversed", [False, True])
def test_a_range_by_score_ends_anywhere_in_a_leaf(limit, is_reversed):
    shard = Handlers()
    shard.run("ZADD", "z", *(word for n in range(200) for word in (n, f"m{n}")))
    for low in 0, 1, 61, 62:
        for high in 61, 62, 123, 124, 198, 199, 500:
            members = [f"m{n}" for n in range(low, min(high, 199) + 1)][:: -1 if is_reversed else 1]
            ends = (high, low, "REV") if is_reversed else (low, high)
            reply = shard.run("ZRANGE", "z", *ends, "BYSCORE", "LIMIT", 0, limit)
            assert reply.decode().split()[2::2] == members[: limit if limit > 0 else None]


@pytest.mark.parametrize(
    "score", ["0", "999999999", "1000000000", "-999999999", "0.123456789", "1e+100", "inf", "-inf"]
)
@pytest.mark.parametrize("length", [0, 3, 4, 9, 10, 16, 17, 32, 33, 99, 100])
def test_members_and_scores_of_any_length_are_framed(score, length):
    shard, member = Handlers(), bytes(range(65, 65 + length))
    shard.run("ZADD", "z", score, member)
    assert shard.run("ZRANGE", "z", 0, -1, "WITHSCORES") == encode(member, score)
