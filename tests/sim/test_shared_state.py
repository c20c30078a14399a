"""Tests that a Lua script gets the same results whether a worker or a shard runs it.

This covers random numbers, the time, and the order of the elements of a hash or set.
"""

from __future__ import annotations

import itertools

import pytest

from router.worker.transactions.async_transaction import KEYS_ONLY
from router.worker.transactions.scope import Shards
from tests.sim.sharers import calm_world, live
from tests.sim.test_batching import CALM, A, B, C, Connection, D, direct, rest, together
from tests.sim.test_pipelined_calls import ask, messages
from tests.support.random_scripts import UNBATCHABLE
from tests.support.resp_client import encode, parse

pytestmark = pytest.mark.long

WHERE = {
    "shard": ("", lambda key: (1, key)),
    "batch": ("", lambda key: (3, key, A, B)),
    "worker": (UNBATCHABLE, lambda key: (3, key, A, B)),
    "whole server": ("redis.call('DBSIZE') ", lambda key: (1, key)),
}


@pytest.fixture
def world():
    return calm_world(1, CALM)


def script(where, text, key, *args):
    prefix, keys = WHERE[where]
    return "EVAL", prefix + text, *keys(key), *args


def values(world, *calls):
    replies = b"*%d\r\n%b" % (len(calls), ask(world, *calls))
    return [reply.value for reply in parse(replies).value]


# math.random and cjson

TOKEN = "return math.random(1000000000) .. ':' .. math.random(1000000000)"


@pytest.mark.parametrize("seeds", [0, 1, 3])
def test_random_tokens_are_unique_across_interpreters_and_servers(seeds):
    tokens = []
    for _ in range(1 if seeds else 2):
        world = calm_world(1, CALM)
        library = f"#!lua name=lib\nredis.register_function('token', function() {TOKEN} end)"
        ask(world, *[("EVAL", "math.randomseed(1)", 1, key) for key in (A, B, C)[:seeds]])
        for _ in range(2):
            ask(world, ("SCRIPT", "FLUSH"), ("FUNCTION", "LOAD", "REPLACE", library))
            calls = [script(where, TOKEN, key) for where in WHERE for key in (A, B, C)]
            calls += [("FCALL", "token", 1, key) for key in (A, B, C)]
            tokens += [one.replies for one in together(world, *calls)]
            tokens += [ask(world, call) for call in calls]
    assert all(token.startswith(b"$") for token in tokens)
    assert len(set(tokens)) == len(tokens)


def test_a_seeded_sequence_continues_in_scripts_on_other_processes(world, oracle):
    draw = "return math.random(1000000)"
    calls = [("EVAL", "math.randomseed(42)", 1, A)]
    calls += [script(where, draw, key) for where in WHERE for key in (A, B, C)]
    with oracle.client() as client:
        assert [ask(world, call) for call in calls] == client.pipeline(calls)


def test_cjson_settings_apply_everywhere_until_a_flush(world, redis8):
    text = "return cjson.encode(1/3) .. cjson.encode_number_precision(ARGV[1])"
    function = f"function(_, ARGV) {text} end"
    load = "FUNCTION", "LOAD", "REPLACE", f"#!lua name=l\nredis.register_function('f', {function})"
    reads = [script(where, text, key) for where in WHERE for key in (A, B, C)]
    reads += [("FCALL", "f", 1, key) for key in (A, B, C)]
    calls = [load, *reads, ("FCALL", "f", 1, B, 2), *reads]
    for digits, where in enumerate(WHERE, 3):
        calls += [script(where, text, A, digits), *reads]
    calls += [("SCRIPT", "FLUSH"), *reads, ("FUNCTION", "FLUSH"), load, *reads]
    with redis8.client() as client:
        assert [ask(world, call) for call in calls] == client.pipeline(calls)


# TIME

STAMP = """local now = redis.call('TIME')
return redis.call('RPUSH', ARGV[1], now[1] .. string.format('%06d', now[2]))"""


def stamps(world, key):
    return [int(item.value) for item in direct(world, "LRANGE", key, 0, -1)]


@pytest.mark.parametrize("is_declared", [True, False], ids=["declared", "undeclared"])
def test_requests_that_share_a_key_see_increasing_times(world, is_declared):
    calls = [script(where, STAMP, C if is_declared else D, C) for where in WHERE for _ in range(8)]
    for number in range(4):
        world.random.shuffle(calls)
        Connection(world, number + 1, number % 2).send(*calls, ("MGET", A, B))
    rest(world)
    found = stamps(world, C)
    assert len(found) == 4 * len(calls)
    assert all(first < second for first, second in itertools.pairwise(found))


LATE_STAMPS = """local now = redis.call('TIME')
for _, key in ipairs(ARGV) do
    assert(#redis.call('LRANGE', key, 0, 0) < 2)
    redis.call('RPUSH', key, now[1] .. string.format('%06d', now[2]))
end"""


def test_times_increase_on_undeclared_keys_that_are_locked_one_after_another(world):
    text = UNBATCHABLE + LATE_STAMPS
    for key in (A, C):  # warm up: a shard refuses its first lock on an undeclared key
        ask(world, ("EVAL", f"{text} -- {key}", 1, B, key))
    for number, (shard, key) in enumerate([(0, A), (2, C)], 1):
        world.shards[shard].stop(world.clock.now_us + number * 100_000)
        Connection(world, number, 1).send(("EVAL", STAMP, 1, key, key))
    world.clock.after(5_000, lambda: Connection(world, 7).send(("EVAL", text, 1, B, A, C)))
    live(world, [])
    for key in (A, C):
        found = stamps(world, key)
        assert len(found) == 3
        assert found == sorted(set(found))


STAMP_NAMED_BY_TIME = """local now = redis.call('TIME')
local time = now[1] .. string.format('%06d', now[2])
assert(#redis.call('LRANGE', KEYS[1], 0, 0) == 0)
return redis.call('RPUSH', ARGV[1] .. time, time)"""


@pytest.mark.parametrize("where", ["shard", "worker"])
def test_times_increase_on_undeclared_keys_that_differ_in_every_attempt(world, monkeypatch, where):
    """A script never pushes a stale TIME to a list, even if each retry uses a different list.

    The script reads TIME, and pushes it to a list that is named after that time. Four times in a
    row, another client pushes a later time to that list first. Each time, the server must leave the
    list alone and rerun the script.
    """
    prefix, keys, executor = b"{%b}" % C, [], world.shards[2].executor
    call = "EVAL", UNBATCHABLE + STAMP_NAMED_BY_TIME, 1, B, prefix
    text = "ARGV[1] = redis.call('GET', KEYS[1]) " + STAMP
    ask(world, call, call)
    world.workers[1].host.batcher.is_enabled = False
    gates = {b"{%b}gate%d" % (C, number): None for number in range(4)}
    for number, gate in enumerate(gates, 20):
        gates[gate] = executor.lock_keys({gate: True}, None)
        declared = (1, gate) if where == "shard" else (2, gate, b"{%b}%d" % (A, number))
        Connection(world, number, 1).send(("EVAL", text, *declared))
    read_time = Shards.read_time

    def release_a_rival(shards):
        time_us = read_time(shards)
        if shards.client_id == 7 and gates:
            gate, ticket = gates.popitem()
            keys.append(b"%b%d" % (prefix, time_us))
            direct(world, "SET", gate, keys[-1])
            world.shards[1].stop(world.clock.now_us + 5000)
            executor.unlock(ticket)
            executor.service()
        return time_us

    monkeypatch.setattr(Shards, "read_time", release_a_rival)
    world.clock.after(2000, lambda: Connection(world, 7).send(call))
    rest(world)
    assert [len(stamps(world, key)) for key in keys] == [1] * 4  # only the rivals'


def test_a_script_that_names_keys_after_the_time_does_not_lock_the_server(world, monkeypatch):
    text = "return redis.call('SET', 'id:' .. table.concat(redis.call('TIME')), 1)"
    ask(world, *[("EVAL", UNBATCHABLE + text, 1, B)] * 20)
    read_time, modes = Shards.read_time, []

    def overtaken(shards):
        modes.append(shards.needs.mode)
        shards.dispatcher.rounds.next_time(read_time(shards))
        return shards.time_us

    monkeypatch.setattr(Shards, "read_time", overtaken)
    assert ask(world, ("EVAL", UNBATCHABLE + text, 1, B)) == b"+OK\r\n"
    assert modes == [KEYS_ONLY]


@pytest.mark.parametrize("where", WHERE)
def test_time_stands_still_within_an_exec_and_advances_between_two(world, where):
    block = ("MULTI",), *[script(where, STAMP, C, C)] * 2, ("EXEC",)
    ask(world, *block, *block)
    first, second, third, fourth = stamps(world, C)
    assert first == second < third == fourth


# TTLs

LOCK = "SET", A, "mine", "NX", "PX", 1500
TAKE = "return redis.call('SET', ARGV[1], 'mine', 'NX', 'PX', 1500)"
LOCKS = {
    "command": [LOCK],
    "pipeline": [("GET", B), LOCK, ("GET", C)],
    "renewal": [("SET", A, "mine"), ("PEXPIRE", A, 1500)],
    "exec": [("MULTI",), LOCK, ("INCR", D), ("EXEC",)],
    "cross-shard exec": [("MULTI",), LOCK, ("INCR", B), ("EXEC",)],
    "batched exec": [("MULTI",), LOCK, ("SUNION", B, C), ("EXEC",)],
    "msetex": [("MSETEX", 2, A, "mine", B, 1, "PX", 1500)],
    **{f"script in {where}": [script(where, TAKE, A, A)] for where in WHERE},
    "undeclared": [("EVAL", TAKE, 2, B, C, A)],
    "undeclared after a read": [("EVAL", "redis.call('GET', KEYS[1]) " + TAKE, 2, B, C, A)],
}
KEEP_THEIR_POSITION = "pipeline", "cross-shard exec"
OK = b"+OK\r\n"
BYSTANDERS = {"other shards": ("MGET", B, C), "same key": ("MGET", A, B), "all": ("DBSIZE",)}


def behind_a_busy_shard(world, calls, bystander):
    world.shards[0].stop(world.clock.now_us + 3_000_000)
    client, other = Connection(world, 7).send(*calls), Connection(world, 8, 1)
    world.clock.after(10_000, lambda: other.send(bystander))
    live(world, [])
    return client, other


@pytest.mark.parametrize("bystander", BYSTANDERS)
@pytest.mark.parametrize("held_ms", [0, 1000], ids=["free", "expires meanwhile"])
@pytest.mark.parametrize("batches", [True, False], ids=["batched", "stepwise"])
@pytest.mark.parametrize("lock", LOCKS)
def test_a_ttl_starts_when_its_command_executes(world, lock, batches, held_ms, bystander):
    world.workers[0].host.batcher.is_enabled = batches
    # Warm up: a shard refuses its first lock on an undeclared key.
    ask(world, *LOCKS[lock], ("DEL", A))
    if held_ms:
        together(world, ("SET", A, "theirs", "PX", held_ms))
    client, _ = behind_a_busy_shard(world, LOCKS[lock], BYSTANDERS[bystander])
    if held_ms and lock in KEEP_THEIR_POSITION and b"+OK" not in client.replies.removeprefix(OK):
        assert direct(world, "EXISTS", A) == b"0"  # it was refused while the old lock was held
    else:
        assert direct(world, "GET", A) == b"mine"
        assert int(direct(world, "PTTL", A)) > 1400


def test_a_delayed_pipeline_sees_the_ttls_that_it_has_set(world):
    calls = [LOCK, ("PTTL", A), ("HSETEX", D, "PX", 700, "FIELDS", 1, "f", 1), ("GET", B)]
    calls.append(("HPTTL", D, "FIELDS", 1, "f"))
    client, _ = behind_a_busy_shard(world, calls, ("MGET", B, C))
    assert client.replies == b"+OK\r\n:1500\r\n:1\r\n$-1\r\n*1\r\n:700\r\n"


@pytest.mark.parametrize(
    "call",
    [("GET", A), ("APPEND", A, ""), ("EVAL", "return redis.call('GET', KEYS[1])", 1, A)],
    ids=lambda call: call[0],
)
def test_a_delayed_command_leaves_an_expiring_pair_whole_for_a_read_behind_it(world, call):
    together(world, ("MSETEX", 2, A, 1, B, 1, "PX", 500))
    _, reader = behind_a_busy_shard(world, [call, ("GET", C)], ("MGET", A, B))
    assert reader.replies == encode(1, 1)


RENEW = "return redis.call('PEXPIRE', KEYS[1], 1500)"
LATE_WRITES = {
    "lock": [LOCK],
    "lock in a pipeline": [LOCK, ("GET", C)],
    "renewal": [("PEXPIRE", A, 1500)],
    "getex": [("GETEX", A, "PX", 1500)],
    "no TTL": [("SET", A, 1, "XX", "KEEPTTL"), ("GET", C)],
    "exec": [("MULTI",), ("INCR", A), ("PEXPIRE", A, 1500), ("EXEC",)],
    "exec with a script": [("MULTI",), ("EVAL", RENEW, 1, A), ("EXEC",)],
    **{f"lock in {where}": [script(where, TAKE, A, A)] for where in WHERE},
    **{f"renewal in {where}": [script(where, RENEW, A)] for where in WHERE},
}


@pytest.mark.parametrize("write", LATE_WRITES)
def test_a_read_behind_a_delayed_write_sees_one_instant(world, write):
    """An MGET that follows a delayed write checks both of its keys for expiry at the same time.

    Keys A and C expire together while a write to A waits for a stalled shard. The MGET must either
    find both as they were, or find C expired.
    """
    together(world, ("MSETEX", 2, A, 1, C, 1, "PX", 500))
    _, reader = behind_a_busy_shard(world, LATE_WRITES[write], ("MGET", A, C))
    assert reader.replies == encode(1, 1) or reader.replies.endswith(b"$-1\r\n")


RENEWALS = [
    ("PEXPIRE", A, 1500),
    ("GETEX", A, "PX", 1500),
    ("SET", A, 1, "XX", "PX", 1500),
    ("MSETEX", 1, A, 1, "XX", "PX", 1500),
    ("INCREX", A, "BYINT", 0, "PX", 1500),
]


@pytest.mark.parametrize("write", RENEWALS, ids=lambda write: write[0])
def test_a_renewal_that_keeps_its_position_finds_its_key_and_starts_a_whole_ttl(world, write):
    together(world, ("MSETEX", 2, A, 1, C, 1, "PX", 500))
    calls = [("GET", B), write, ("PTTL", A), ("GET", C)]
    client, reader = behind_a_busy_shard(world, calls, ("MGET", A, C))
    assert reader.replies == encode(1, 1)
    assert b":1500\r\n" in client.replies
    assert 1400 < int(direct(world, "PTTL", A)) <= 1500
    assert values(world, ("PEXPIRE", A, 700), ("PTTL", A)) == [b"1", b"700"]


def test_a_delayed_renewal_of_a_field_leaves_a_pair_whole(world):
    field = "FIELDS", 1, "f"
    together(world, ("HSETEX", A, "PX", 500, *field, 1), ("SET", C, 1, "PX", 500))
    calls = [("GET", B), ("HPEXPIRE", A, 1500, *field), ("HPTTL", A, *field), ("GET", C)]
    client, reader = behind_a_busy_shard(world, calls, ("EXISTS", A, C))
    assert reader.replies == b":2\r\n"
    assert b"*1\r\n:1500\r\n" in client.replies


@pytest.mark.parametrize("ttl", [0, -1])
def test_a_delayed_ttl_that_is_not_positive_deletes_its_key(world, ttl):
    together(world, ("SET", A, 1, "PX", 500))
    calls = [("GET", B), ("PEXPIRE", A, ttl), ("GET", A), ("GET", C)]
    client, _ = behind_a_busy_shard(world, calls, ("MGET", B, C))
    assert client.replies == b"$-1\r\n:1\r\n$-1\r\n$-1\r\n"


def test_a_delayed_exec_and_the_renewal_behind_it_agree_that_a_key_exists(world):
    together(world, ("SET", A, 1, "PX", 500))
    block = ("MULTI",), ("GET", A), ("SET", D, 1, "PX", 900), ("EXEC",)
    calls = [("GET", B), *block, ("PEXPIRE", A, 1500), ("GET", C)]
    client, _ = behind_a_busy_shard(world, calls, ("MGET", B, C))
    assert client.replies.endswith(b"*2\r\n$1\r\n1\r\n+OK\r\n:1\r\n$-1\r\n")
    assert 1400 < int(direct(world, "PTTL", A)) <= 1500


def test_a_key_that_a_delayed_script_finds_expired_does_not_come_back(world):
    together(world, ("SET", A, 1, "PX", 500))
    calls = [("EVAL", "return redis.call('GET', KEYS[1])", 1, A), ("GET", A)]
    client, _ = behind_a_busy_shard(world, calls, ("MGET", B, C))
    assert client.replies == b"$-1\r\n$-1\r\n"


@pytest.mark.parametrize("write", [("PEXPIRE", A, 1500), ("SET", A, 2, "XX", "PX", 1500)])
def test_a_command_that_follows_a_deferred_one_does_not_overtake_it(world, write):
    together(world, ("SET", A, 1, "PX", 60_000))
    world.shards[0].stop(world.clock.now_us + 3_000_000)
    client, reader = Connection(world, 7).send(write), Connection(world, 8, 1)
    world.clock.after(5_000, lambda: client.send(("SET", B, "later")))
    block = ("MULTI",), ("GET", B), ("PTTL", A), ("EXEC",)
    world.clock.after(10_000, lambda: reader.send(*block))
    live(world, [])
    value, ttl = parse(reader.replies.rpartition(b"QUEUED\r\n")[2]).value
    assert (value.value == b"later") == (int(ttl.value) < 10_000)


# Iteration order

WRONG_GUESS = """
redis.call('SCAN', 0)
if redis.call('EXISTS', 'yes') == 1 and redis.call('EXISTS', 'no') == 1 then
    for _, name in ipairs(before) do REMOVE end
end
for _ = 1, 500 do redis.call('INCR', 'counter') end
"""
NAMES = [f"field{number}" * 9 for number in range(200)]
ORDERS = {
    "HVALS": ("HKEYS", "HDEL", "redis.call('HVALS', KEYS[1])"),
    "SMEMBERS": ("SMEMBERS", "SREM", "redis.call('SMEMBERS', KEYS[1])"),
    "SUNION": ("SUNION", "SREM", "redis.call('SUNION', KEYS[1])"),
    "renamed": (
        "HKEYS",
        "HDEL",
        "redis.call('RENAME', KEYS[1], KEYS[2]) and redis.call('HVALS', KEYS[2])",
    ),
}


def guessing(world, first, remove, last):
    if remove == "HDEL":
        direct(world, "HSET", A, *(word for name in NAMES for word in (name, name)))
    else:
        direct(world, "SADD", A, *NAMES)
    ask(world, ("SET", "yes", 1))
    body = WRONG_GUESS.replace("REMOVE", f"redis.call('{remove}', KEYS[1], name)")
    return "EVAL", f"local before = redis.call('{first}', KEYS[1]) {body} return {last}", 2, A, D


@pytest.mark.parametrize("in_exec", [False, True], ids=["script", "exec"])
@pytest.mark.parametrize("order", ORDERS)
def test_orders_agree_within_a_request_after_a_wrong_guess(world, order, in_exec):
    first, remove, second = ORDERS[order]
    call = guessing(world, first, remove, f"{{before, {second}}}")
    if in_exec:
        earliest, both = values(world, ("MULTI",), (first, A), call, ("EXEC",))[-1]
        assert earliest == both.value[0]
        before, after = both.value
    else:
        ((before, after),) = values(world, call)
    assert len(before.value) == len(NAMES)
    assert before == after


def test_a_script_that_reads_an_order_only_once_keeps_guessing(world):
    call = guessing(world, "HKEYS", "HDEL", "#before")
    assert values(world, call) == [b"200"]
    assert messages(world) < len(NAMES)


@pytest.mark.parametrize("count", [200, 2000], ids=["small", "in pieces"])
@pytest.mark.parametrize("where", WHERE)
def test_a_copy_of_a_shrunken_hash_keeps_its_order(world, where, count):
    names = [f"{number:070}" for number in range(2 * count)]
    direct(world, "HSET", A, *(word for name in names for word in (name, 1)))
    direct(world, "HDEL", A, *names[count:])
    direct(world, "SET", B, "the larger copy, whose shard runs the batch" * 1000)
    order = direct(world, "HKEYS", A)
    text = """local before = redis.call('HKEYS', ARGV[1])
    redis.call('RENAME', ARGV[1], KEYS[1])
    return {before, redis.call('HKEYS', KEYS[1])}"""
    ((before, after),) = values(world, script(where, text, C, A))
    assert before.value == after.value == direct(world, "HKEYS", C) == order
    world.shards[2].keyspace.check()
