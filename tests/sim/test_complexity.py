"""Cross-shard work is proportional to what Redis does, measured in bytes and messages on links."""

from __future__ import annotations

from dataclasses import replace

import pytest

from protocol.commands import F
from protocol.reply import Reply
from tests.sim.network import Network
from tests.sim.sharers import live
from tests.sim.test_batching import CALM, A, B, C, Connection, direct, rest, together
from tests.sim.world import World
from tests.support.resp_client import parse
from tests.support.shard import TABLE, new_executor

pytestmark = pytest.mark.long

MEMBERS = [b"m%0399d" % n for n in range(400)]
BYTES_MAX = 30_000  # a fifth of a large value
M = MEMBERS[0].decode()

# A capital letter is a key of that type, each on its own shard: List, Set, Zset, Geo, X (stream),
# T (string), JSON, E (time series).
# Those marked with ! are made large, one at a time and then all together.
CHEAP = [
    *(f"{name} L! L! 1" for name in ("BLPOP", "BRPOP", "BRPOPLPUSH")),
    *("RPOPLPUSH L! L!", "LMOVE L! L! LEFT RIGHT", "BLMOVE L! L! LEFT RIGHT 1"),
    *("LMPOP 2 L! L! LEFT", "BLMPOP 1 2 L! L! LEFT", "ZMPOP 2 Z! Z! MIN", "BZMPOP 1 2 Z! Z! MIN"),
    *("BZPOPMIN Z! Z! 1", "BZPOPMAX Z! Z! 1", f"SMOVE S! S! {M}"),
    *("LMOVEM L! L! LEFT RIGHT COUNT 2 OBO", "BLMOVEM L! L! LEFT RIGHT 1 EXACTLY 2 BULK"),
    *("ZMOVE Z! Z! MAX COUNT 2", "BZMOVE Z! Z! MIN 1", f"ZMOVEMEMBER Z! Z! XX MEMBERS 1 {M}"),
    "SDIFFCARD 3 S S! S!",
    *("SINTER S! S S!", "SINTERCARD 3 S S! S!", "SINTERSTORE S! S! S", "SINTERSTORE L S S! S!"),
    *("SDIFF S S! S!", "SDIFFSTORE S! S S!", "SUNIONSTORE S! S S"),
    *("ZINTER 3 Z! Z Z! WEIGHTS 2 3 5 WITHSCORES", "ZINTERCARD 3 Z S! Z!"),
    *("ZINTERSTORE Z! 2 Z S!", "ZDIFF 3 Z Z! Z!", "ZDIFFSTORE Z! 2 Z Z!", "ZUNIONSTORE Z! 2 Z Z"),
    *("ZRANGESTORE Z! Z! 0 1", "ZRANGESTORE Z! Z! 9 1", "SORT L! BY nosort LIMIT 0 1 STORE L!"),
    "GEOSEARCHSTORE Z! G! FROMLONLAT 0 0 BYRADIUS 1 km",
    *("GEORADIUS G! 0 0 1 km STORE Z!", f"GEORADIUSBYMEMBER G! {M} 1 km STOREDIST Z!"),
    *("XREAD COUNT 1 STREAMS X! X! 0 0", "XREADGROUP GROUP g c COUNT 1 STREAMS X! X! > >"),
    *(f"{name} S! L!" for name in ("DEL", "UNLINK", "EXISTS", "TOUCH", "MGET", "RENAMENX", "COPY")),
    *("JSON.MGET J! J! $[0]", "JSON.MSET J! $[0] 1 J! $[0] 2"),
    "TS.MADD E! 99999 1 E! 99999 2",
    *("TS.CREATERULE E! E! AGGREGATION avg 10", "TS.DELETERULE E! E!"),
    "MSETEX 2 T! 1 S! 2 XX EX 100",
    *("MSET T! 1 S! 2", "MSETNX T! 1 S! 2", "RENAME S L!", "COPY S L! REPLACE", "BITOP OR T! T T"),
]
LINEAR = {
    *("SUNION", "ZUNION", "LCS", "PFCOUNT", "PFMERGE", "SORT_RO", "MIGRATE"),
    *("CMS.MERGE", "TDIGEST.MERGE", "SUNIONCARD"),
}
"""Commands that may transfer whole values, because Redis also reads their operands in full."""
CALL = "return redis.call(unpack(ARGV))"
FORMS = {
    "alone": lambda args, keys: [args],
    "exec": lambda args, keys: [("MULTI",), args, ("EXEC",)],
    "stepwise": lambda args, keys: [
        ("MULTI",),
        ("CLIENT", "NO-EVICT", "OFF"),
        args,
        ("EXEC",),
    ],
    "script": lambda args, keys: [("EVAL", CALL, len(keys), *keys, *args)],
    "undeclared": lambda args, keys: [("EVAL", CALL + "--" + args[0].decode(), 0, *args)],
}


class Meter(Network):
    bytes = messages = 0

    def carry(self, link, data):
        self.bytes += len(data)
        self.messages += 1
        super().carry(link, data)


class MeteredWorld(World):
    network_type = Meter

    def __init__(self):
        super().__init__(1, replace(CALM, workers=1))

    def ask(self, *calls):
        """Send a pipeline and return its raw replies. `network` counts its bytes and messages."""
        self.network.bytes = self.network.messages = 0
        client = Connection(self, 1).send(*calls)
        live(self, [])
        return client.replies


class OneShard:
    """An unsharded reference: one shard with all the keys, whose replies are taken as correct."""

    def __init__(self):
        self.runner = new_executor().runner
        self.dumps = {}

    def run(self, *args):
        reply = Reply(2)
        words = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
        self.runner.refresh_time()
        self.runner.run_arguments(words, reply)
        return reply.take()

    def dump_of(self, kind, large):
        if (kind, large) not in self.dumps:
            self.run("DEL", "k")
            if kind == "J":
                self.run("JSON.SET", "k", "$", "[]")
            if kind == "E":
                self.run("TS.CREATE", "k", "ENCODING", "UNCOMPRESSED", "CHUNK_SIZE", 1024)
            for n, member in enumerate(MEMBERS if large else [MEMBERS[0], b"other"]):
                name, *args = {
                    "L": ("RPUSH",),
                    "S": ("SADD",),
                    "Z": ("ZADD", n + 1),
                    "G": ("GEOADD", n / 10, 0),
                    "X": ("XADD", n + 1, "f"),
                    "T": ("APPEND",),
                    "J": ("JSON.ARRAPPEND", "$"),
                    "E": ("TS.MADD",),
                }[kind]
                if kind == "E":  # as many bytes as a member
                    self.run(name, *(w for at in range(25) for w in ("k", 25 * n + at, at)))
                    continue
                self.run(name, "k", *args, b'"%b"' % member if kind == "J" else member)
            self.run("XGROUP", "CREATE", "k", "g", 0)
            self.dumps[kind, large] = parse(self.run("DUMP", "k")).value
        return self.dumps[kind, large]


def cases(line):
    """Yield (args, keys) for each variant of a command template such as "SINTER S! S".

    In the template, "S" is a small set, and "S!" is a set that is large in some variants. Other
    letters stand for other types. `keys` maps each key name in `args` to (its type letter, whether
    it is large).
    """
    words = line.split()
    places = [at for at, word in enumerate(words) if word.rstrip("!") in set("LSZGXTJE")]
    names = dict(zip(places, (A, B, C, b"{%b}2" % A), strict=False))
    marked = tuple(at for at in places if words[at].endswith("!"))
    # Make the marked keys large one at a time, and then all together.
    for large in dict.fromkeys([*((at,) for at in marked), marked]):
        args = [names.get(at, word.encode()) for at, word in enumerate(words)]
        yield args, {names[at]: (words[at][0], at in large) for at in places}


def test_every_multi_key_command_is_covered():
    multi_key = {
        command.name
        for command in TABLE.table
        if not command.flags & (F.INTERNAL | F.NO_MANDATORY_KEYS | F.PUBSUB)
        and (len(command.keys) > 1 or any(key.last or key.count_at for key in command.keys))
    }
    assert multi_key - {"WATCH"} == {line.split()[0] for line in CHEAP} | LINEAR


@pytest.mark.parametrize("form", FORMS)
def test_a_large_operand_stays_on_its_shard(form):
    world, reference, costly = MeteredWorld(), OneShard(), []
    for line in CHEAP:
        for args, keys in cases(line):
            for key, value in keys.items():
                restore = ("RESTORE", key, 0, reference.dump_of(*value), "REPLACE")
                reference.run(*restore)
                direct(world, *restore)
            if args[0] == b"TS.DELETERULE":
                rule = ("TS.CREATERULE", *keys, "AGGREGATION", "avg", 10)
                assert world.ask(rule) == reference.run(*rule)
            world.workers[0].host.batcher.hints.backoff.clear()  # no backoff from the last case
            expected = reference.run(*args)
            assert not expected.startswith(b"-"), line
            assert world.ask(*FORMS[form](args, keys)).endswith(expected), (line, keys)
            if world.network.bytes > BYTES_MAX:
                costly.append((line, [large for _, large in keys.values()]))
            for key in keys:
                for size in ("LLEN", "SCARD", "ZCARD", "STRLEN"):
                    assert direct(world, size, key) == parse(reference.run(size, key)).value, line
    assert costly == []


def test_a_large_result_of_large_operands_reaches_its_shard():
    world = MeteredWorld()
    direct(world, "SADD", A, *MEMBERS[:300])
    for key in (B, C):
        direct(world, "SADD", key, *MEMBERS[1:], *(b"x%0399d" % n for n in range(2000)))
    assert world.ask(("SINTERSTORE", A, A, B, C)) == b":299\r\n"
    assert {item.value for item in direct(world, "SMEMBERS", A)} == set(MEMBERS[1:300])
    assert [shard.keyspace.size(0) for shard in world.shards] == [1, 1, 1]


def test_an_infinite_score_in_the_small_operand_does_not_erase_another():
    world = MeteredWorld()
    direct(world, "ZADD", A, *(arg for n in range(500) for arg in ("inf", n)))
    for key, score, copies in ((B, 5, 2), (C, 7, 3)):
        direct(world, "ZADD", key, score, 0, *(arg for one in MEMBERS for arg in (1, one * copies)))
    reply = world.ask(("ZINTER", 3, A, B, C, "AGGREGATE", "MIN", "WITHSCORES"))
    assert [item.value for item in parse(reply).value] == [b"0", b"5"]


@pytest.mark.parametrize("watch", [[], [("WATCH", C)]])
def test_a_long_exec_of_dependent_commands_takes_a_few_messages(watch):
    world = MeteredWorld()
    direct(world, "SET", A, "v")
    replies = world.ask(*watch, ("MULTI",), *[("COPY", A, B), ("UNLINK", B)] * 2000, ("EXEC",))
    assert replies.endswith(b"*4000\r\n" + b":1\r\n" * 4000)
    assert world.network.messages < 40


@pytest.mark.parametrize(
    ("count", "declared", "leaves"), [(1024, 0, False), (1025, 0, True), (1025, 1025, False)]
)
def test_a_call_with_very_many_undeclared_keys_leaves_its_batch(count, declared, leaves):
    world = MeteredWorld()
    keys = [b"key:%d" % number for number in range(count)]
    for key in keys:
        direct(world, "SET", key, "v")
    script = "return {redis.call('INCR', 'runs'), redis.pcall('DEL', unpack(ARGV))}"
    reply = world.ask(("EVAL", script, declared, *keys[:declared], *keys))
    assert reply == b"*2\r\n:1\r\n:%d\r\n" % count
    assert sum(shard.keyspace.size(0) for shard in world.shards) == 1
    assert bool(world.workers[0].host.batcher.hints.backoff) == leaves


def test_a_script_with_thousands_of_undeclared_keys_takes_a_few_messages():
    world = MeteredWorld()
    script = "local n = 0 for i = 1, 4000 do n = n + redis.call('INCR', 'key:' .. i) end return n"
    for total in (4000, 8000):
        assert world.ask(("EVAL", script, 0)) == b":%d\r\n" % total
        assert world.network.messages < 60
    assert sum(shard.keyspace.size(0) for shard in world.shards) == 4000


@pytest.mark.parametrize("call", [("INCR", A), ("MOVE", A, 1)], ids=["batched", "unbatched"])
def test_a_script_in_multi_locks_only_its_declared_keys(call):
    world = MeteredWorld()
    direct(world, "SET", A, 0)
    executor = world.shards[2].executor
    ticket = executor.lock_keys({C: True}, None)
    client = Connection(world, 9).send(("MULTI",), ("EVAL", CALL, 2, A, B, *call), ("EXEC",))
    rest(world)
    replies = client.replies
    executor.unlock(ticket)
    live(world, [])
    assert replies.endswith(b"*1\r\n:1\r\n")


@pytest.mark.parametrize("call", [("INCR", C), ("MOVE", C, 1)], ids=["batched", "unbatched"])
def test_an_exec_runs_once_although_its_script_finds_an_undeclared_key(call):
    world = MeteredWorld()
    together(world, ("SET", C, 0))
    replies = world.ask(("MULTI",), ("INCR", B), ("EVAL", CALL, 1, A, *call), ("EXEC",))
    assert replies.endswith(b"*2\r\n:1\r\n:1\r\n")
    assert direct(world, "GET", B) == b"1"
