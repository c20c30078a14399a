"""Tests the round trips, locking and crash safety of cross-shard scripts and MULTI blocks.

Here they run in a worker, which sends their commands to the shards. To save round trips, the worker
may guess the reply to a `redis.call` and let the script continue. If the guess was wrong, it reruns
the script, and the discarded run must leave no trace.
"""

import hashlib
import logging
from dataclasses import replace
from itertools import count
from random import Random
from unittest.mock import Mock, patch

import pytest

from router.worker.transactions.needs import LockConflict, NeedsMore
from shards.execution.batch.replay import run_part
from tests.sim.sharers import Sharer, calm_world, each_seed, live, trouble
from tests.sim.test_batching import CALM, A, B, C, Connection, direct, rest, together
from tests.sim.test_scripts import DEADLY, MORTAL, Scripts
from tests.support import random_scripts
from tests.support.random_scripts import UNBATCHABLE
from tests.support.soak import scaled

N = 600


def unbatched(seed=1, options=CALM):
    world = calm_world(seed, options)
    for worker in world.workers:
        worker.host.batcher.is_enabled = False
    return world


def ask(world, *calls):
    connection = Connection(world, 50).send(*calls)
    rest(world)
    return connection.replies


def evaluate(world, text, *args):
    return ask(world, ("EVAL", text, 2, A, B, *args))


def messages(world):
    """Return how many messages worker 0 has sent to its busiest shard."""
    return max(one["messages"] for one in world.workers[0].host.dispatcher.statistics())


@pytest.fixture
def world():
    world = unbatched()
    ask(world, ("MSET", *(word for n in range(N) for word in (f"n{n}", n))))
    direct(world, "RPUSH", A, *range(N))
    direct(world, "SADD", b"set", *range(N))
    return world


EACH = f"for i = 0, {N - 1} do local k = 'n' .. i %s end"
SCAN = "local c = '0' repeat local r = R('scan', c, 'match', 'n77') c = r[1] %s until c == '0'"
LOOPS = {
    "keys": ("for _, k in ipairs(R('keys', 'n*')) do n = n + R('del', k) end", N),
    "reads": (EACH % "n = n + R('get', k)", sum(range(N))),
    "branches": (EACH % "if R('get', k) % 3 == 0 then n = n + R('del', k) end", N // 3),
    "splits": (EACH % "n = n + R('del', k, k .. 'a', k .. 'b')", N),
    "renames": (EACH % "R('rename', k, 'r' .. k) n = n + R('expire', 'r' .. k, 99)", N),
    "copies": (EACH % "n = n + R('copy', k, 'c' .. k)", N),
    "pops": ("while R('lpop', KEYS[1]) do n = R('incr', KEYS[2]) end", N),
    "random pops": ("while R('spop', 'set') do n = R('incr', KEYS[2]) end", N),
    "moves": ("while R('rpoplpush', KEYS[1], KEYS[2]) do end n = R('llen', KEYS[2])", N),
    "sparse scan": (SCAN % "n = n + #r[2]", 1),
}


@pytest.mark.parametrize("name", LOOPS)
def test_a_loop_takes_few_round_trips(world, name):
    loop, result = LOOPS[name]
    assert evaluate(world, f"local R, n = redis.call, 0 {loop} return n") == b":%d\r\n" % result
    assert messages(world) < (30 if "scan" in name else N // 5)


def test_a_block_of_renames_takes_few_round_trips(world):
    renames = [("RENAME", f"n{n}", f"live:{n}") for n in range(N)]
    assert ask(world, ("MULTI",), *renames, ("EXEC",)).endswith(b"+OK\r\n" * N)
    assert messages(world) < 20
    assert all(direct(world, "GET", b"live:%d" % n) == b"%d" % n for n in range(N))


def test_copies_to_one_scratch_key_share_round_trips(world):
    probe = [("COPY", B, C), ("INCR", C), ("UNLINK", C)]
    replies = ask(world, ("SET", B, 6), ("MULTI",), *probe * N, ("EXEC",))
    assert replies.endswith(b":1\r\n:7\r\n:1\r\n" * N)
    assert messages(world) < 30


def test_a_copy_sees_earlier_writes_to_its_source(world):
    step = [("COPY", B, C, "REPLACE"), ("INCR", B), ("COPY", B, C, "REPLACE")]
    step += [("COPY", C, A, "REPLACE"), ("INCRBY", A, 10)]
    replies = ask(world, ("SET", B, 0), ("MULTI",), *step * 9, ("EXEC",))
    expected = (b":%d\r\n" % value for n in range(1, 10) for value in (1, n, 1, 1, n + 10))
    assert replies.endswith(b"".join(expected))


PUSH = "redis.call('set', 'item' .. ARGV[1], 1) return redis.call('rpush', KEYS[2], ARGV[1] + 0)"


def test_pipelined_calls_of_a_script_share_round_trips(world):
    replies = ask(world, *(("EVAL", PUSH, 2, A, B, n) for n in range(100)), ("LLEN", B))
    assert replies == b"".join(b":%d\r\n" % n for n in [*range(1, 101), 100])
    assert messages(world) < 30


@pytest.mark.parametrize("odd", [(2, A, B, "text"), (9, A, B, 1), ()])
def test_an_error_in_a_pipeline_fails_only_its_own_script(world, odd):
    calls = [("EVAL", PUSH, 2, A, B, 1)] * 3
    replies = ask(world, *calls, ("EVAL", PUSH, *odd), *calls).splitlines()
    assert replies.pop(3).startswith(b"-ERR")
    assert replies == [b":%d" % n for n in range(1, 7)]


def test_pipelined_scripts_see_different_times(world):
    text = "return redis.call('sadd', KEYS[2], table.concat(redis.call('time')))"
    world.network.delay_us = lambda: 1000
    assert ask(world, *[("EVAL", text, 2, A, B)] * 4) == b":1\r\n" * 4


def test_blocked_clients_are_served_between_pipelined_scripts(world):
    together(world, *[("BLPOP", B, 0)] * 3)
    assert ask(world, *[("EVAL", PUSH, 2, A, B, 1)] * 5) == b":1\r\n" * 4 + b":2\r\n"


@pytest.mark.parametrize(("keys", "locks_server"), [(8, False), (9, True)])
def test_only_many_undeclared_keys_lock_the_server(world, monkeypatch, keys, locks_server):
    monkeypatch.setattr("router.worker.calls.log.UNDECLARED_KEYS_MAX", 6)  # plus two declared
    text = f"for i = 1, {keys} do redis.call('append', 'n' .. i, redis.call('get', 'n' .. i)) end"
    script = Connection(world, 7).send(("EVAL", text, 2, A, B))
    while not world.workers[0].host.transactions.commits:
        assert world.clock.step()
    until_us = world.clock.now_us + 1_000_000
    world.workers[0].stop(until_us)
    other = Connection(world, 8, worker=1).send(("SET", C, 1))
    while not other.replies:
        assert world.clock.step()
    assert (world.clock.now_us >= until_us) == locks_server
    rest(world)
    assert (script.replies, direct(world, "GET", b"n8")) == (b"$-1\r\n", b"88")


@pytest.mark.parametrize(("in_exec", "restarts_max"), [(False, 0.5), (True, 1.5)])
def test_scripts_that_contend_for_undeclared_keys_rarely_restart(in_exec, restarts_max):
    world = unbatched()
    text = """redis.call('time')  -- prevents groups
    for i = 1, 6 do
        local key = 'hot' .. (i + ARGV[1]) % 6
        redis.call('set', key, (redis.call('get', key) or 0) + 1)
    end"""
    clients, runs = 4, 12
    with patch.object(LockConflict, "__init__", autospec=True) as conflicts:
        conflicts.side_effect = lambda self: NeedsMore.__init__(self, {})
        for n in range(clients):
            call = "EVAL", text, 0, n
            request = [("MULTI",), call, ("EXEC",)] if in_exec else [call]
            Connection(world, n + 1, worker=n % 2).send(*request * runs)
        rest(world)
    assert {direct(world, "GET", b"hot%d" % n) for n in range(6)} == {b"%d" % (clients * runs)}
    assert 0 < conflicts.call_count <= restarts_max * clients * runs


def test_discarded_runs_leave_no_trace(world, caplog):
    library = """#!lua name=lib
    local total = 0
    redis.register_function('sum', function()
        for i = 0, 99 do
            local value = redis.call('get', 'n' .. i)
            total = total + value
            redis.log(redis.LOG_WARNING, value)
            redis.pcall('get')
            redis.call('set', 'copy' .. value, math.random(1000000))
        end
        return total
    end)"""
    ask(world, ("FUNCTION", "LOAD", library), ("EVAL", "math.randomseed(7)", 0))
    with caplog.at_level(logging.WARNING, "shardis"):
        assert ask(world, ("FCALL", "sum", 2, A, B)) == b":4950\r\n"
    assert caplog.messages == [str(n) for n in range(100)]
    assert sum(shard.keyspace.lookups[0] for shard in world.shards) == 100
    assert sum(world.workers[0].host.dispatcher.counts.errors.values()) == 100
    first = direct(world, "GET", b"copy0")
    assert evaluate(world, "math.randomseed(7) return math.random(1000000)") == b":%b\r\n" % first


def test_a_rerun_starts_with_the_original_cjson_settings(world):
    text = "local before = cjson.encode(1.2345) cjson.encode_number_precision(2) %s return before"
    assert evaluate(world, text % (EACH % "redis.call('get', k)")) == b"$6\r\n1.2345\r\n"
    assert evaluate(world, "return cjson.encode(1.2345)") == b"$3\r\n1.2\r\n"


def test_a_wrong_guess_cannot_loop_forever(world):
    loop = EACH % "local v = redis.call('get', k) while v + 0 ~= i do end"
    assert evaluate(world, f"{loop} return 1") == b":1\r\n"


@pytest.mark.parametrize("limit", ["transport.GUESSED_BYTES_MAX", "log.LOG_BYTES_MAX"])
def test_a_script_over_a_memory_limit_stops_guessing(world, monkeypatch, limit):
    monkeypatch.setattr(f"router.worker.calls.{limit}", 4000)
    text = "for i = 1, 100 do redis.call('append', KEYS[2], string.rep('x', 999)) end"
    assert evaluate(world, text) == b"$-1\r\n"
    assert messages(world) > 80
    assert len(direct(world, "GET", B)) == 99_900


def test_a_flushed_script_does_not_run_from_the_workers_cache(world):
    text = b"return redis.call('incr', KEYS[2])"
    call = "EVALSHA", hashlib.sha1(text).hexdigest(), 2, A, B
    assert ask(world, ("SCRIPT", "LOAD", text), call, call).endswith(b":1\r\n:2\r\n")
    assert ask(world, ("SCRIPT", "FLUSH"), call).startswith(b"+OK\r\n-NOSCRIPT")
    assert direct(world, "GET", B) == b"2"


@pytest.mark.parametrize("options", [CALM, DEADLY, MORTAL], ids=["calm", "deadly", "mortal"])
def test_concurrent_scripts_are_isolated(options, monkeypatch):
    monkeypatch.setattr("router.worker.calls.guesses.WARM_UP_TRIPS", 0)

    def run(seed):
        world = unbatched(seed, options)
        scripts = Scripts(world)
        scripts.fill()
        sharers = [
            Sharer(world, world.workers[number % 2], number, scripts.choose, scripts.heard)
            for number in range(1, 5)
        ]
        trouble(world, options, sharers)
        live(world, sharers)
        scripts.check()

    each_seed(scaled(1, 30), run)


class Mortal(Connection):
    def close_session(self, session):
        session.closed_by_driver()


DRAIN = f"""{UNBATCHABLE}
for i = 1, 3 do redis.call('rpush', 'queue', i) end
while true do
    local n = redis.call('lpop', 'queue')
    if not n then break end
    redis.call('incr', 's' .. n)
end
redis.call('rename', 's1', 's2')
"""
COPY_ALL = "for _, key in ipairs(KEYS) do redis.call('copy', 's2', key) end"


@pytest.mark.extended
@pytest.mark.parametrize("victim", ["worker", "shard"])
@pytest.mark.parametrize("seed", range(scaled(1, 9)))
def test_a_kill_at_every_hop_leaves_all_or_nothing(seed, victim, monkeypatch):
    monkeypatch.setattr("router.worker.calls.guesses.WARM_UP_TRIPS", 0)
    monkeypatch.setattr("router.worker.calls.guesses.WINDOW_MAX", 16)
    text = random_scripts.script(Random(seed)) if seed else DRAIN

    def start():
        world = unbatched(seed, replace(CALM, workers=1))
        for command, key, *args in list(random_scripts.fill(Random(seed)))[1 : None if seed else 2]:
            direct(world, command, key.encode(), *args)
        together(world)
        return world, Mortal(world, 7).send(("EVAL", text, 2, A, B))

    def digests(world, lost):
        return [shard.run(["SHARDIS.DIGEST"]) for shard in world.shards if shard.index != lost]

    lost = seed % 3 if victim == "shard" else None
    world, client = start()
    before = digests(world, lost)
    rest(world)
    after, reply = digests(world, lost), client.replies
    for hops in count():
        world, client = start()
        if not all(world.clock.step() for _ in range(hops)):
            break
        target = world.workers[0] if lost is None else world.shards[lost]
        with patch.object(world.random, "choice", return_value=target):
            (world.kill_worker if lost is None else world.kill_shard)()
        live(world, [])
        if client.replies == reply:
            assert digests(world, lost) == after, hops
        elif client.replies.startswith(b"-LOADING"):
            assert digests(world, lost) == before, hops
        elif client.replies:  # the script ran on the restarted, empty shard
            assert lost is not None, hops
        else:
            assert digests(world, lost) in (before, after), hops
    assert hops > 5


@pytest.mark.parametrize("size", [1, 2000])  # the redo refers to large commands, without a copy
def test_a_shard_that_dies_in_the_commit_can_redo_the_accepted_run(size, monkeypatch):
    append = f"for i = 1, 30 do redis.call('APPEND', 'k' .. i % 20, ('x'):rep({size} + i)) end "
    monkeypatch.setattr("router.worker.calls.guesses.WARM_UP_TRIPS", 0)
    for index in range(3):
        world = unbatched(1, replace(CALM, workers=1, logged=True))
        host, shard = world.workers[0].host, world.shards[index]
        host.coordinator.debts = debts = Mock()
        Mortal(world, 7).send(("EVAL", append + DRAIN + COPY_ALL, 3, A, B, C))
        while not host.transactions.commits:
            assert world.clock.step()
        keys = shard.keyspace.size(0)
        expected = shard.run(["SHARDIS.DIGEST"])
        with patch.object(world.random, "choice", return_value=shard):
            world.kill_shard()
        live(world, [])
        _, number, time_ms, database, commands = debts.owe.call_args.args
        successor = world.shards[index]
        run_part(successor.executor.runner, commands, number, database, time_ms)
        assert keys > 0
        assert successor.run(["SHARDIS.DIGEST"]) == expected
