"""Tests key expiry for requests that have to wait for a lock or a slow shard.

For example, suppose that two keys expire together while an EXISTS of both is waiting. It must count
both or neither, so a shard must not delete its key before the EXISTS has run there.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.sim import clock
from tests.sim.sharers import calm_world, live
from tests.sim.test_batching import A, B, C, Connection, D, direct, rest, together
from tests.sim.test_delegation import run_for
from tests.sim.world import Options
from tests.support.resp_client import parse
from tests.support.slots import slot

CALM = Options(clients=0, deaths=0, hang_ups=0, logged=False)
BOTH = b"*2\r\n$1\r\n1\r\n$1\r\n1\r\n"


def wait(world, delay_ms):
    world.clock.after(delay_ms * 1000, int)
    rest(world)


@pytest.fixture
def world():
    """A world in which the keys A and B expire together in 500 ms."""
    world = calm_world(1, CALM)
    together(world, ("MSETEX", 2, A, 1, B, 1, "PX", 500))
    return world


def test_a_later_reader_leaves_an_expired_key_to_a_parked_one(world):
    executor = world.shards[0].executor
    ticket = executor.lock_keys({D: True}, None)
    reader = Connection(world, 7).send(("EXISTS", A, B, D))
    wait(world, 1000)
    assert together(world, ("GET", A))[0].replies == b"$-1\r\n"
    world.shards[0].expire_keys()
    executor.unlock(ticket)
    live(world, [])
    assert reader.replies == b":2\r\n"


def test_active_expiry_waits_for_a_parked_read_of_all_keys(world):
    executor = world.shards[0].executor
    ticket = executor.lock_keys({D: True}, None)
    reader = Connection(world, 7).send(("KEYS", "*"))
    wait(world, 1000)
    world.shards[0].expire_keys()
    executor.unlock(ticket)
    live(world, [])
    assert {item.value for item in parse(reader.replies).value} == {A, B}


def test_a_script_that_finds_its_keys_late_sees_both_or_neither(world):
    script = "return {redis.call('GET', ARGV[1] .. ARGV[2]), redis.call('GET', ARGV[1] .. ARGV[3])}"
    call = "EVAL", script, 2, C, D, "k", A[1:], B[1:]
    together(world, call)
    executor = world.shards[2].executor
    ticket = executor.lock_keys({C: True}, None)
    reader = Connection(world, 7).send(call)
    world.clock.after(10_000, lambda: Connection(world, 8, 1).send(("MGET", C, D)))
    wait(world, 1000)
    world.shards[1].expire_keys()
    executor.unlock(ticket)
    live(world, [])
    first, second = parse(reader.replies).value
    assert first == second


def test_an_idle_shard_expires_keys_although_other_shards_pin_the_time(world):
    together(world, ("MGET", B, C))
    wait(world, 1000)
    world.shards[0].expire_keys()
    assert world.shards[0].keyspace.size(0) == 0


@pytest.mark.parametrize("step_ms", [-3_600_000, 3_600_000])
def test_ttls_follow_a_step_of_the_system_clock(world, step_ms, monkeypatch):
    read = "MGET", A, B
    assert together(world, read)[0].replies == BOTH
    monkeypatch.setattr(clock, "START_MS", clock.START_MS + step_ms)
    assert (together(world, read)[0].replies == BOTH) == (step_ms < 0)
    together(world, ("MSETEX", 2, A, 1, B, 1, "PX", 500))
    assert together(world, read)[0].replies == BOTH
    wait(world, 1000)
    for shard in world.shards:
        shard.expire_keys()
        assert shard.keyspace.size(0) == 0


@pytest.mark.parametrize(
    ("write", "left_s"),
    [
        (("SET", A, 1, "NX", "px", 30_000), 30),
        (("SET", A, 1, "PX", 30_001), 28),
        (("SET", A, 1, "EX", 30), 30),
        (("SETEX", A, 30, 1), 30),
        (("SETEX", A, 31, 1), 29),
        (("PSETEX", A, 1000, 1), 1),
    ],
)
def test_a_short_ttl_in_an_exec_starts_when_the_slowest_shard_is_ready(world, write, left_s):
    together(world, ("MGET", A, C))  # both shards have just answered
    world.shards[0].stop(world.clock.now_us + 2_000_000)
    Connection(world, 7).send(("MULTI",), ("INCR", C), write, ("EXEC",))
    live(world, [])
    assert int(direct(world, "TTL", A)) == left_s


@pytest.mark.parametrize("silent_ms", [20, 21])
def test_an_exec_with_long_ttls_locks_only_if_a_shard_may_be_busy(world, silent_ms):
    dispatcher = world.workers[0].host.dispatcher
    for keys, now_ms in (((A, B), 10**12), ((B, C), 10**12 + silent_ms)):
        dispatcher.sweep(0, now_ms)
        together(world, ("MGET", *keys))
    world.shards[0].stop(world.clock.now_us + 2_000_000)
    Connection(world, 7).send(("MULTI",), ("SETEX", A, 600, 1), ("SETEX", B, 600, 2), ("EXEC",))
    run_for(world, 100_000)
    assert direct(world, "GET", B) == (b"1" if silent_ms > 20 else b"2")
    live(world, [])
    assert int(direct(world, "TTL", A)) == (600 if silent_ms > 20 else 598)
    assert direct(world, "PEXPIRETIME", A) == direct(world, "PEXPIRETIME", B)


def test_a_commit_that_the_router_completes_keeps_its_time():
    world = calm_world(1, replace(CALM, workers=1))
    first, second, _ = world.shards
    second.stop(20_000)
    writes = [("SET", key, 1, "PX", 9000) for key in (A, B)]
    Connection(world, 7).send(("MULTI",), *writes, ("EXEC",))
    while not first.executor.transactions:
        world.clock.step()
    ((id, _),) = first.executor.transactions.items()
    first.stop(10**6)
    while not second.keyspace.size(0):
        world.clock.step()
    world.clock.now_us += 20_000
    first.executor.complete([(id, 1)], [(id, second.executor.transactions[id].time_ms)])
    assert direct(world, "PEXPIRETIME", A) == direct(world, "PEXPIRETIME", B)
    world.abandon()


@pytest.mark.parametrize("last", [[], [("BLPOP", D, 0)]], ids=["writes", "blocks"])
def test_a_deferred_pipeline_completes_although_its_client_disconnects(last):
    world = calm_world(1, CALM)
    world.shards[0].stop(200_000)
    client = Connection(world, 7).send(*[("INCR", A)] * 40, *last)
    world.clock.after(30_000, lambda: Connection(world, 8, 1).send(("MGET", B, C)))
    world.clock.after(60_000, lambda: (client.session.closed_by_driver(), client.worker.wake()))
    world.clock.after(150_000, lambda: setattr(world.clock, "drift", lambda: 500))
    live(world, [])
    assert direct(world, "GET", A) == b"40"
    assert world.shards[0].executor.serving.blocking.waiters == 0


SORT, LEFT = ("SORT", D), ("PTTL", A)
PIPELINES = {
    "short": [LEFT, SORT, SORT, LEFT],
    "after another shard": [("GET", B), *[LEFT, ("LRANGE", D, 0, -1)] * 4, LEFT],
    "before its own read": [LEFT, SORT, SORT, LEFT, ("MGET", A, B)],
    "before an EXEC": [LEFT, SORT, SORT, LEFT, ("MULTI",), ("GET", A), ("GET", B), ("EXEC",)],
    "before another shard": [*[LEFT, SORT] * 8, ("GET", B)],
    "several runs": [LEFT, *[("GET", D)] * 20, LEFT, *[("GET", D)] * 1010],
}


@pytest.mark.parametrize("name", PIPELINES)
def test_time_passes_in_a_slow_pipeline_with_a_cross_shard_read_behind_it(world, name):
    together(world, ("PEXPIRE", A, 10**8))
    world.shards[0].stop(world.clock.now_us + 200_000)
    client = Connection(world, 7).send(*PIPELINES[name])
    world.clock.after(50_000, lambda: Connection(world, 8, 1).send(("MGET", A, B)))
    world.clock.after(150_000, lambda: setattr(world.clock, "drift", lambda: 3000))
    live(world, [])
    left = [int(line[1:]) for line in client.replies.split() if line.startswith(b":")]
    assert left == sorted(left, reverse=True)
    assert left[-1] < left[0]


@pytest.mark.parametrize(("reads", "waits"), [(31, False), (32, True)])
def test_only_a_long_series_of_slow_reads_delays_the_next_shard(world, reads, waits):
    world.shards[0].stop(world.clock.now_us + 200_000)
    Connection(world, 7).send(*[("LRANGE", D, 0, -1)] * reads, ("SET", C, 1), ("GET", C))
    run_for(world, 100_000)
    assert (direct(world, "GET", C) is None) == waits
    live(world, [])
    assert direct(world, "GET", C) == b"1"


@pytest.mark.parametrize("other", [("INCR", D), ("INCR", C), ("RENAME", C, B)], ids=str)
@pytest.mark.parametrize("has_expired_field", [False, True])
@pytest.mark.parametrize("ttl_ms", [1000, 9000])
def test_exec_aborts_if_a_field_expires_after_watch(world, other, has_expired_field, ttl_ms):
    key = b"{%b}hash" % C
    together(world, ("HSETEX", key, "PX", ttl_ms, "FIELDS", 1, "f", 5))
    if has_expired_field:
        together(world, ("HSETEX", key, "PX", 1, "FIELDS", 1, "old", 1))
        wait(world, 10)
    client = Connection(world, 7).send(("WATCH", key))
    rest(world)
    world.shards[world.owners[slot(other[-1])]].stop(world.clock.now_us + 2_000_000)
    client.send(("MULTI",), ("HINCRBY", key, "f", 1), other, ("EXEC",))
    live(world, [])
    assert client.replies.endswith(b"*-1\r\n") == (ttl_ms == 1000)
    assert direct(world, "HGET", key, "f") == (None if ttl_ms == 1000 else b"6")
