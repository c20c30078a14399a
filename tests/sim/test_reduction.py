"""Tests commands like SUNION, where each shard first combines the source keys that it owns.

The reply, the stored result and the keyspace hits and misses must equal those of a single shard.
"""

from random import Random

import pytest

from router.worker.commands import reduction
from tests.sim.sharers import live
from tests.sim.test_batching import A, B, Connection, direct
from tests.sim.test_complexity import MeteredWorld, OneShard
from tests.support.resp_client import encode, parse
from tests.support.soak import scaled

pytestmark = pytest.mark.long


class Pair:
    """Runs commands on a three-shard server and on a single reference shard, to compare them.

    The server's batching of several requests into one transaction is turned off.
    """

    def __init__(self):
        self.world, self.reference = MeteredWorld(), OneShard()
        self.world.workers[0].host.batcher.is_enabled = False

    def both(self, name, key, *rest):
        args = name, key.encode() if isinstance(key, str) else key, *rest
        return direct(self.world, *args), parse(self.reference.run(*args)).value

    def check(self, *args, in_exec=False):
        keyspaces = [shard.keyspace for shard in self.world.shards]
        for keyspace in (*keyspaces, self.reference.runner.keyspace):
            keyspace.lookups = 0, 0
        expected = self.reference.run(*args)
        if in_exec:
            reply = self.world.ask(("MULTI",), args, ("EXEC",)).split(b"\n", 3)[3]
        else:
            reply = self.world.ask(args)
        if args[0] in ("SUNION", "SINTER", "SDIFF"):
            reply, expected = sorted(reply.split()), sorted(expected.split())
        assert reply == expected, args
        lookups = tuple(map(sum, zip(*(one.lookups for one in keyspaces), strict=True)))
        assert lookups == self.reference.runner.keyspace.lookups, args
        assert sum(one.size(0) for one in keyspaces) == self.reference.runner.keyspace.size(0)
        for read in (("GET",), ("SORT_RO", "ALPHA"), ("ZRANGE", 0, -1, "WITHSCORES")):
            ours, theirs = self.both(read[0], "to", *read[1:])
            assert ours == theirs, args


def fill(pair, rng):
    for number in range(12):
        members = rng.sample(range(40), rng.choice([3, 30, 38]))
        pair.both("SADD", f"s{number}", *members)
        pair.both("PFADD", f"h{number}", *range(number, number + rng.choice([1, 50, 2500])))
        pair.both("SET", f"b{number}", rng.randbytes(rng.choice([0, 5, 9])))
        pair.both("ZADD", f"z{number}", *(x for m in members for x in (rng.randint(-9, 9), m)))
        pair.both("ZADD", f"f{number}", *(x for m in range(20) for x in (str(rng.random()), m)))
    pair.both("APPEND", "h11", "\x7f")  # corrupted


def draw(rng):
    kind = rng.choice("sshbzzf")
    keys = [f"{kind}{rng.randrange(13)}" for _ in range(rng.randint(2, 9))]
    extra = rng.choice([[], [], [], [], ["to"], ["s1"], ["none", "{none}2"]])
    keys += extra if kind != "f" else []
    if kind == "h":
        return *rng.choice([["PFCOUNT"], ["PFMERGE", "to"]]), *keys
    if kind == "b":
        return (
            "BITOP",
            rng.choice(["AND", "or", "XOR", "DIFF", "DIFF1", "ANDOR", "ONE"]),
            "to",
            *keys,
        )
    name = ("S" if kind == "s" else "Z") + rng.choice(["UNION", "INTER", "DIFF", "INTERCARD"])
    if name.endswith("CARD"):
        return name, len(keys), *keys, "LIMIT", rng.choice([0, 1, 2, 50, -1])
    head = rng.choice([[name], [name + "STORE", "to"]])
    if kind == "s":
        return *head, *keys
    weights = [rng.choice(["1", "2", "3", rng.choice(["7", "0.5", "0", "-1"])]) for _ in keys]
    options = ["WEIGHTS", *weights], ["AGGREGATE", rng.choice(["SUM", "min", "MAX"])]
    chosen = [arg for option in rng.sample(options, rng.randint(0, 2)) for arg in option]
    return *head, len(keys), *keys, *chosen, *["WITHSCORES"] * (len(head) == 1)


@pytest.mark.parametrize("seed", range(scaled(2, 60)))
def test_random_commands_match_a_single_shard(seed, monkeypatch):
    monkeypatch.setattr(reduction, "REDUCED_BYTES_MIN", 0)
    monkeypatch.setattr(reduction, "SAMPLE_MIN", 1)
    monkeypatch.setattr(reduction, "NARROWED_MEMBERS_MIN", 10)
    if seed % 2:
        monkeypatch.setattr("router.worker.commands.operands.LARGE_BYTES", 32)
        monkeypatch.setattr(reduction, "LARGE_BYTES", 32)
    pair, rng = Pair(), Random(seed)
    fill(pair, rng)
    for _ in range(200):
        args = draw(rng)
        pair.check(*args, in_exec=rng.random() < 0.3)
        if rng.random() < 0.6 or any(str(arg).startswith("f") for arg in args):
            pair.both("DEL", "to")


DAYS = [b"day:%d" % number for number in range(30)]
USERS = [b"%0299d" % number for number in range(300)]


@pytest.mark.parametrize(
    ("load", "size", "call"),
    [
        (("PFADD", *range(2500)), 12_304, ("PFCOUNT",)),
        (("PFADD", *range(2500)), 12_304, ("PFMERGE", "to")),
        (("SETBIT", 2_400_000, 1), 300_000, ("BITOP", "OR", "to")),
        (("SADD", *USERS), 90_000, ("SUNIONSTORE", "to")),
        (("SADD", *USERS), 90_000, ("SINTERCARD", 30)),
        (("SADD", *USERS), 90_000, ("SDIFF",)),
        (("ZADD", *(x for user in USERS for x in (1, user))), 93_000, ("ZUNIONSTORE", "to", 30)),
    ],
    ids=lambda value: value[0] if isinstance(value, tuple) else "",
)
def test_each_shard_sends_one_partial_result(load, size, call):
    pair = Pair()
    for key in DAYS:
        pair.both(load[0], key, *load[1:])
    pair.check(*call, *DAYS)
    assert pair.world.network.bytes < 9 * size  # each crosses two links, as may the first source


@pytest.mark.parametrize("shared", [3, 3000])
def test_a_count_stops_at_its_limit(shared):
    pair = Pair()
    pair.both("SADD", A, *(b"%030d" % number for number in range(3000)))
    pair.both("SADD", B, *(b"%030d" % (number + 3000 - shared) for number in range(3000)))
    pair.check("SINTERCARD", 2, A, B, "LIMIT", 10)
    assert (pair.world.network.bytes < 10_000) == (shared >= 10)


def test_sort_copies_only_the_fields_that_its_patterns_name():
    pair = Pair()
    pair.both("RPUSH", "ids", *range(13))
    for number in range(6):
        pair.both("HSET", f"row:{number}", "rank", -number, *["name", "x"] * (number % 2), *USERS)
        pair.both("SADD", f"row:{number + 6}", *USERS)
    gets = "GET", "row:*->name", "GET", "row:*->rank", "GET", "row:*", "GET", "#"
    pair.check("SORT", "ids", "BY", "row:*->rank", *gets)
    assert pair.world.network.bytes < 20_000


@pytest.mark.parametrize("in_exec", [False, True])
def test_a_read_of_many_streams(in_exec):
    pair, rng = Pair(), Random(1)
    for key in DAYS[:25]:
        for id in (1, 2):
            pair.both("XADD", key, id, "field", key)
    for keys in (DAYS[:15], DAYS[:16], DAYS[::-1], DAYS * 2):
        for ids in (["0"], ["$"], ["0", "1-0", "2", "$", "+"], ["0"] * 9 + ["1-"]):
            chosen = rng.choices(ids, k=len(keys))
            pair.check("XREAD", "COUNT", 1, "STREAMS", *keys, *chosen, in_exec=in_exec)


def test_a_split_stream_read_in_resp3_with_odd_line_endings_and_a_wrong_type():
    world = MeteredWorld()
    for key in DAYS[3:5]:
        direct(world, "XADD", key, 1, "f", "v")
    call = "XREAD", "STREAMS", *DAYS, *[0] * 30
    entries = b"*1\r\n*2\r\n$3\r\n1-0\r\n*2\r\n$1\r\nf\r\n$1\r\nv\r\n"
    client = Connection(world, 1).send(("HELLO", 3))
    client.session.push(encode(*call).replace(b"day:3\r\n", b"day:3??"))
    live(world, [])
    assert client.replies.endswith(
        b"%%2\r\n$5\r\nday:3\r\n%b$5\r\nday:4\r\n%b" % (entries, entries)
    )
    direct(world, "SET", DAYS[9], "text")
    assert world.ask(call).startswith(b"-WRONGTYPE")
