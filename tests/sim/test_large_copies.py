"""A large value is copied between shards, and written to the AOF, in pieces of bounded size."""

import json

import pytest

from persistence.migration.staging import STAGING_PREFIX
from protocol.datatypes import DATA_TYPES
from protocol.errors import OVERSIZE_REPLY
from protocol.reply import Reply
from shards.execution.batch.replay import Replay
from shards.inspect.digest import of_value
from shards.inspect.unseen import unseen
from tests.property.test_moving_values import Logged
from tests.sim.test_batching import A, B, C, Connection, direct, rest
from tests.sim.test_complexity import FORMS, MeteredWorld, OneShard
from tests.support.shard import new_executor
from tests.support.type_samples import LARGE, SAMPLES

VALUE = bytes(range(256)) * 4096


class Aof(Logged):
    """An in-memory AOF for shard 1 of `world`. `sizes` lists the size of each record."""

    def __init__(self, world):
        super().__init__()
        self.world, self.sizes = world, []
        self.context = world.shards[1].executor.runner.context
        self.context.effects.attach(self)
        self.rewrite()

    def rewrite(self):
        self.text = b""
        self.context.settings.aof_file = object()

    def record(self, *fields):
        super().record(*fields)
        self.sizes.append(len(fields[-1]))

    def replayed(self):
        runner = new_executor(self.world.clock.now_ms).runner
        replay = Replay(runner, self.text)
        assert replay.step(0)
        assert not replay.errors, replay.first_error
        return runner


def execute(runner, *command):
    reply = Reply(2)
    runner.refresh_time()
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    runner.run_arguments(words, reply)
    return reply.take()


def state(runner, key):
    deadline = execute(runner, "PEXPIRETIME", key)
    runner.keyspace.check()
    with unseen(runner.context):
        return of_value(runner.context, key), deadline


def runners(world):
    return [shard.executor.runner for shard in world.shards]


@pytest.mark.parametrize("name", [info.name for info in DATA_TYPES])
def test_a_large_value_of_each_type_reaches_its_shard_and_its_aof(name, monkeypatch):
    monkeypatch.setattr("router.worker.transactions.async_transaction.STAGED_BYTES_MIN", 0)
    world = MeteredWorld()
    (source, target, _), aof = runners(world), Aof(world)
    for command in (*SAMPLES[name].create(A.decode(), LARGE), ("EXPIRE", A, 1000)):
        execute(source, *command)
    expected = state(source, A)
    assert world.ask(("RENAME", A, B)) == b"+OK\r\n"
    assert state(target, B) == state(aof.replayed(), B) == expected


@pytest.mark.parametrize("form", ["alone", "exec", "script"])
@pytest.mark.parametrize("command", [(b"RENAME", A, B), (b"COPY", A, B, b"replace")])
def test_the_aof_gets_a_large_value_in_pieces(command, form):
    world = MeteredWorld()
    aof = Aof(world)
    direct(world, "SET", A, VALUE)
    direct(world, "SET", B, "old", "EX", 1000)
    expected = state(runners(world)[0], A)
    world.ask(*FORMS[form](command, [A, B]))
    assert max(aof.sizes) < len(VALUE) // 3 < sum(aof.sizes)
    assert b"RESTORE" not in aof.text
    assert state(aof.replayed(), B) == expected


def start_renaming(world, aof):
    direct(world, "SET", A, VALUE)
    Connection(world, 1).send(("RENAME", A, B))
    while b"APPEND" not in aof.text:
        assert world.clock.step()


def test_replay_drops_a_copy_that_was_never_committed():
    world = MeteredWorld()
    aof = Aof(world)
    direct(world, "SET", B, "old")
    start_renaming(world, aof)
    assert execute(aof.replayed(), "GET", B) == b"$3\r\nold\r\n"
    assert aof.replayed().keyspace.size(0) == 1
    aof.text += b"*3\r\n$6\r\nSWAPDB\r\n$1\r\n0\r\n$1\r\n5\r\n"
    assert aof.replayed().keyspace.size(5) == 1
    rest(world)


def keys_left_in_redis(aof):
    """Return how many keys Redis would have after loading `aof`. This modifies `aof.text`.

    The count includes any temporary keys left over from copying a large value between shards.
    """
    # Unlike Redis, shardis drops the temporary keys when it loads an AOF, so disguise them.
    aof.text = aof.text.replace(STAGING_PREFIX, b"x" * len(STAGING_PREFIX))
    return aof.replayed().keyspace.size(0)


def test_an_aborted_copy_is_deleted_in_the_aof():
    world = MeteredWorld()
    aof = Aof(world)
    start_renaming(world, aof)
    world.kill_worker()
    rest(world)
    assert keys_left_in_redis(aof) == 0


@pytest.mark.parametrize(
    ("script", "left"),
    [
        ("COPY redis.call('DBSIZE')", 1),  # retried with the whole server locked
        ("redis.set_repl(redis.REPL_NONE) COPY", 0),
    ],
)
def test_a_script_leaves_no_staging_key(script, left):
    world = MeteredWorld()
    aof = Aof(world)
    direct(world, "SET", A, VALUE)
    copy = "assert(redis.call('COPY', KEYS[1], KEYS[2]) == 1)"
    world.ask(("EVAL", script.replace("COPY", copy), 2, A, B))
    rest(world)
    assert STAGING_PREFIX in aof.text
    assert keys_left_in_redis(aof) == left


def test_a_script_may_return_the_error_of_an_oversize_reply():
    world = MeteredWorld()
    direct(world, "SET", A, VALUE)
    direct(world, "SET", B, VALUE)
    script = "redis.call('MGET', unpack(KEYS)) redis.call('DBSIZE') return {err = ARGV[1]}"
    call = ("EVAL", script, 2, A, B, OVERSIZE_REPLY[1:-2])
    assert world.ask(call) == OVERSIZE_REPLY
    assert world.ask(("MULTI",), call, ("EXEC",)).endswith(b"*1\r\n" + OVERSIZE_REPLY)


def test_a_rewrite_during_a_copy_gets_the_whole_value():
    world = MeteredWorld()
    aof = Aof(world)
    start_renaming(world, aof)
    aof.rewrite()
    rest(world)
    assert STAGING_PREFIX not in aof.text
    assert VALUE in execute(aof.replayed(), "GET", B)


@pytest.mark.parametrize("form", ["exec", "script"])
def test_a_flush_in_the_same_transaction_does_not_lose_the_copy(form):
    world = MeteredWorld()
    aof = Aof(world)
    calls = (
        ("FLUSHDB",),
        ("SETRANGE", A.decode(), len(VALUE), "x"),
        ("COPY", A.decode(), B.decode()),
    )
    script = " ".join(f"redis.call({json.dumps(call)[1:-1]})" for call in calls)
    world.ask(
        *{"exec": [("MULTI",), *calls, ("EXEC",)], "script": [("EVAL", script, 2, A, B)]}[form]
    )
    assert state(aof.replayed(), B) == state(runners(world)[0], A)


SCALARS = [None, True, False, -1, 2**62, 2**63 + 1, -0.5, "", "é" * 200, [], {}, {"n" * 300: [[1]]}]
MODULE_VALUES = [
    [
        ("JSON.SET", A, "$", json.dumps({f"k{n}": SCALARS for n in range(400)})),
        ("JSON.DEL", A, "$.k0"),
        ("JSON.SET", A, "$.k7[7]", '"longer"'),
    ],
    [("BF.RESERVE", A, 0.01, 9, "EXPANSION", 30_000), ("BF.MADD", A, *range(50))],
    [("CF.RESERVE", A, 1_000_000), ("CF.ADD", A, "x")],
    [("CMS.INITBYDIM", A, 50_000, 5), ("CMS.INCRBY", A, "x", 3)],
    [("TOPK.RESERVE", A, 5, 30_000, 4, 0.9), ("TOPK.ADD", A, "x", "y")],
]


@pytest.mark.parametrize("event", ["expiry", "abort"])
@pytest.mark.parametrize("commands", MODULE_VALUES, ids=lambda commands: commands[0][0])
def test_a_module_value_is_built_as_its_pieces_arrive(commands, event):
    world = MeteredWorld()
    source, target, _ = runners(world)
    for command in commands:
        execute(source, *command)
    direct(world, "SET", B, "old")
    expected, old, before = state(source, A), state(target, B), target.keyspace.used_memory
    Connection(world, 1).send(("COPY", A, B, "REPLACE"))
    while target.keyspace.used_memory == before:
        assert world.clock.step()
    assert target.keyspace.encoding(0, B) == b"embstr"
    if event == "expiry":
        source.keyspace.delete(0, A)
    else:
        world.kill_worker()
    rest(world)
    assert state(target, B) == (expected if event == "expiry" else old)
    assert event == "expiry" or target.keyspace.used_memory == before


@pytest.mark.parametrize("form", ["alone", "script"])
@pytest.mark.parametrize(("count", "size"), [(60, 40_000), (3300, 1)])
def test_sort_copies_its_pattern_keys_in_pages_within_the_budget(count, size, form, monkeypatch):
    world, reference = MeteredWorld(), OneShard()
    names = [b"%d" % number for number in range(count)]
    calls = [("SET", b"w" + name, name[::-1] + b"x" * size) for name in names]
    for call in (*calls, ("SET", b"w\r\n", VALUE), ("RPUSH", C, *names, "\r\n", "missing")):
        direct(world, *call)
        reference.run(*call)
    budget, reserved = world.workers[0].host.transactions.copy_budget, []
    reserve = budget.reserve

    async def noting(owner, size, *, grows):
        reserved.append(size)
        await reserve(owner, size, grows=grows)

    monkeypatch.setattr(budget, "reserve", noting)
    command = (b"SORT", C, "BY", "w*", "ALPHA")
    assert world.ask(*FORMS[form](command, [C])) == reference.run(*command)
    pages = [size for size in reserved if size < len(VALUE) // 2]
    assert sum(pages) > count * size // 3


@pytest.mark.parametrize("at", [0, 127, 128, 299, None])
def test_a_plan_finds_the_first_of_many_keys_that_exists(at):
    world, reference = MeteredWorld(), OneShard()
    keys = [b"key:%d" % number for number in range(300)]
    pairs = [word for key in keys for word in (key, b"v")]
    for key in () if at is None else (keys[at], keys[-1]):
        direct(world, "RPUSH", key, "x")
        reference.run("RPUSH", key, "x")
    for call in (("LMPOP", 300, *keys, "LEFT"), ("MSETNX", *pairs), ("MSETEX", 300, *pairs, "XX")):
        assert world.ask(*FORMS["stepwise"](call, keys)).endswith(reference.run(*call))
