"""Tests that cross-shard requests send little data between shards, and give correct results.

The server runs several such requests together as one transaction, called a batch. A batch saves
traffic in two ways:

- It sends a value between shards at most once, even if its commands copy the value many times.
- For a union such as PFMERGE or BITOP OR, each shard merges its own source keys and sends only the
  result.
"""

import functools
from random import Random

import pytest

from protocol.probes import FOLDED_TTL_MS_MIN
from tests.sim.sharers import keys_of_all_shards, live
from tests.sim.test_batching import A, B, C, Connection, direct, stats
from tests.sim.test_complexity import MeteredWorld, OneShard
from tests.support.resp_client import parse
from tests.support.shard import Shard

pytestmark = pytest.mark.long

SKETCH_BYTES = 12 << 10
DAYS = keys_of_all_shards(33)[3:]
RUN_ALL = """local replies = {}
for i, line in ipairs(ARGV) do
  local args = {}
  for word in line:gmatch('%S+') do args[#args + 1] = word end
  replies[i] = redis.pcall(unpack(args))
end
return replies"""


class Pair:
    """A server with three shards, and a single reference shard that gets the same commands."""

    def __init__(self):
        self.world, self.reference = MeteredWorld(), OneShard()

    def both(self, *args):
        return direct(self.world, *args), parse(self.reference.run(*args)).value

    def check(self, calls, keys, form="exec"):
        """Run `calls` on the sharded server and on a single shard, and assert that the two agree.

        They must agree on the replies, the keyspace hits and misses, and the final values of
        `keys`. `form` says how the sharded server gets the calls: "pipeline", "exec" or "script".
        """
        ours, theirs = [one.keyspace for one in self.world.shards], self.reference.runner.keyspace
        for keyspace in (*ours, theirs):
            keyspace.lookups = 0, 0
        expected = b"".join(self.reference.run(*call) for call in calls)
        if form == "pipeline":
            reply = self.world.ask(*calls)
        elif form == "exec":
            reply = self.world.ask(("MULTI",), *calls, ("EXEC",)).split(b"\n", len(calls) + 2)[-1]
        else:
            lines = [b" ".join(map(word, call)) for call in calls]
            reply = self.world.ask(("EVAL", RUN_ALL, len(keys), *keys, *lines)).split(b"\n", 1)[1]
        assert reply == expected, calls
        assert tuple(map(sum, zip(*(one.lookups for one in ours), strict=True))) == theirs.lookups
        assert sum(one.size(0) for one in ours) == theirs.size(0), calls
        for key in keys:
            for read in ("DUMP", "PEXPIRETIME"):
                assert len(set(self.both(read, key))) == 1, (key, calls)


def word(arg):
    return arg if isinstance(arg, bytes) else str(arg).encode()


@functools.cache
def day(number):
    shard = Shard()
    shard.call("PFADD", A, *range(number * 500, number * 500 + 2000))
    return parse(shard.call("GET", A)).value


def month():
    pair = Pair()
    for number, key in enumerate((A, *DAYS)):
        pair.both("SET", key, day(number))
    return pair


@pytest.mark.parametrize("form", ["exec", "script"])
@pytest.mark.parametrize(
    ("size", "steps"),
    [
        (0, [("COPY", A, B), ("PFADD", B, "x"), ("UNLINK", B)]),
        (0, [("PFMERGE", B, A), ("PFCOUNT", B), ("DEL", B)]),
        (0, [("RENAME", A, B), ("PFADD", B, "x"), ("RENAME", B, A)]),
        (0, [("BITOP", "NOT", B, A), ("COPY", B, C, "REPLACE"), ("SETBIT", C, 9, 1)]),
        (200_000, [("COPY", A, B), ("APPEND", B, "x"), ("UNLINK", B)]),
    ],
)
def test_a_value_is_sent_at_most_once(form, size, steps):
    pair = Pair()
    pair.both(*(("SET", A, "x" * size) if size else ("PFADD", A, *range(3000))))
    pair.check(steps * 50, [A, B, C], form)
    assert pair.world.network.bytes < 10 * SKETCH_BYTES


def draw(rng, keys):
    one, other, third = rng.choices(keys, k=3)
    return rng.choice(
        [
            *[("COPY", one, other, "REPLACE"), ("RENAME", one, other)] * 2,
            *(("COPY", one, other), ("RENAMENX", one, other), ("BITOP", "OR", one, other, third)),
            *(("DEL", one), ("UNLINK", one, other), ("MSET", one, "a", other, "b")),
            *(("APPEND", one, "x"), ("SETRANGE", one, rng.choice([3, 3, 70_000]), "y")),
            *(("RPUSH", one, rng.randrange(9)), ("LMOVE", one, other, "LEFT", "RIGHT")),
            *(("LPOP", one), ("SORT", one, "STORE", other), ("EXISTS", one, other)),
            *(("ZADD", one, 1, "m"), ("ZUNIONSTORE", one, 2, other, third), ("STRLEN", one)),
            *(("PEXPIREAT", one, rng.choice([1, 1 << 44])), ("PERSIST", one)),
        ]
    )


@pytest.mark.parametrize("form", ["exec", "script"])
def test_random_blocks_act_as_on_one_shard(form):
    pair, rng, keys = Pair(), Random(1), keys_of_all_shards(5)
    for _ in range(150):
        pair.world.workers[0].host.batcher.hints.backoff.clear()
        pair.check([draw(rng, keys) for _ in range(rng.randint(2, 14))], keys, form)
    assert stats(pair.world)["batched"] > 100


def test_a_temporary_key_fails_a_watch():
    pair = month()
    watcher = Connection(pair.world, 7).send(("WATCH", B))
    pair.check([("PING",)], [], "pipeline")
    pair.check([("COPY", A, B), ("DEL", B)], [B])
    watcher.send(("MULTI",), ("GET", B), ("EXEC",))
    live(pair.world, [])
    assert watcher.replies.endswith(b"*-1\r\n")


@pytest.mark.parametrize(("form", "count"), [("pipeline", 1), ("pipeline", 4), ("exec", 20)])
@pytest.mark.parametrize(
    "head",
    [("PFCOUNT",), ("PFMERGE", B), ("BITOP", "OR", B), ("BITOP", "XOR", B), ("BITOP", "DIFF", B)],
)
def test_each_shard_sends_one_value_for_a_union(head, form, count):
    pair = month()
    pair.check([(*head, *DAYS)] * count, [B, *DAYS], form)
    is_summarized = head == ("PFCOUNT",) and count == 1
    assert stats(pair.world)["batched"] == (0 if is_summarized else 1 if form == "exec" else count)
    assert pair.world.network.bytes < (10 + 3 * count) * SKETCH_BYTES


def test_an_exec_copies_the_keys_that_it_reuses_once():
    pair = month()
    pair.check([("PFCOUNT", *DAYS[at:]) for at in range(20)], DAYS)
    assert stats(pair.world)["batched"] == 1


def test_random_unions_act_as_on_one_shard():
    pair, rng, keys = month(), Random(2), DAYS[:14]
    pair.both("SET", keys[0], rng.randbytes(900))
    pair.both("DEL", keys[1])
    pair.both("PEXPIREAT", keys[2], 1 << 44)
    heads = [("PFCOUNT",), ("PFMERGE", B), ("PFMERGE", keys[3]), ("PFADD", keys[4])]
    heads += [("BITOP", name, C) for name in ("OR", "XOR", "AND", "ONE", "DIFF1", "ANDOR")]
    for _ in range(80):
        sources = [rng.choices(keys, k=rng.randint(5, 9)) for _ in range(rng.randint(1, 2))]
        pair.world.workers[0].host.batcher.hints.backoff.clear()
        pair.check([(*rng.choice(heads), *some) for some in sources], [B, C, *keys])


@pytest.mark.parametrize("ttl_ms", [100, 3 * FOLDED_TTL_MS_MIN])
def test_a_source_that_expires_while_the_batch_waits_is_not_counted(ttl_ms):
    pair = month()
    world, short_lived = pair.world, DAYS[4::3]
    for key in short_lived:
        direct(world, "PEXPIRE", key, ttl_ms)
        pair.reference.run("DEL", key)
    client, holder = Connection(world, 7), world.shards[1]
    client.send(("PFCOUNT", *DAYS), ("PING",))  # without the PING, PFCOUNT would not be batched
    while not holder.executor.locks.tickets:
        assert world.clock.step()
    world.workers[0].stop(world.clock.now_us + (ttl_ms + 1) * 1000)  # after the keys were copied
    live(world, [])
    assert client.replies == pair.reference.run("PFCOUNT", *DAYS) + b"+PONG\r\n"
