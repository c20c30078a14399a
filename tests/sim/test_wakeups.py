"""Tests waking a client that is blocked on keys of several shards.

When another client pushes to one of those keys, the blocked client must be served before that other
client's next command runs.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.sim.sharers import Sharer, calm_world, each_seed, live
from tests.sim.test_batching import CALM, A, B, C, Connection, D, direct, rest, together

pytestmark = pytest.mark.long

PUSH = "return redis.call('RPUSH', KEYS[1], 'x')"
POP = "return redis.call('LPOP', KEYS[1])"


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize(
    "wait", [("BLPOP", A, B, 0), ("BLPOP", B, A, 0), ("BRPOPLPUSH", A, B, 0), ("BLPOP", A, 0)]
)
@pytest.mark.parametrize(
    "pipeline",
    [
        [("RPUSH", A, "x"), ("LPOP", A)],
        [("MULTI",), ("RPUSH", A, "x"), ("INCR", C), ("EXEC",), ("LPOP", A)],
        [("EVAL", PUSH, 2, A, C), ("EVAL", POP, 2, A, C)],
    ],
    ids=["commands", "exec", "scripts"],
)
def test_the_waiter_gets_the_element(workers, wait, pipeline):
    world = calm_world(1, replace(CALM, workers=workers))
    (waiter,) = together(world, wait)
    pusher = Connection(world, 9).send(*pipeline)
    rest(world)
    assert (waiter.replies[-3:], pusher.replies[-5:]) == (b"x\r\n", b"$-1\r\n")
    live(world, [])


def test_a_lock_on_a_later_key_does_not_cost_the_waiter_its_turn():
    world = calm_world(1, CALM)
    (waiter,) = together(world, ("BLPOP", A, B, 0))
    executor = world.shards[1].executor
    ticket = executor.lock_keys({B: True}, None)
    together(world, ("RPUSH", A, "x"))
    (late,) = together(world, ("LPOP", A))
    executor.unlock(ticket)
    rest(world)
    assert (waiter.replies[-3:], late.replies) == (b"x\r\n", b"$-1\r\n")
    live(world, [])


@pytest.mark.parametrize("keys", [(A, B), (B, A)])
def test_the_first_key_wins_when_a_transaction_fills_both(keys):
    def run(seed):
        world = calm_world(seed, CALM)
        (waiter,) = together(world, ("BLPOP", *keys, 0))
        Connection(world, 9).send(("MULTI",), ("RPUSH", A, 1), ("RPUSH", B, 1), ("EXEC",))
        live(world, [])
        assert keys[0] in waiter.replies

    each_seed(8, run)


@pytest.mark.parametrize("workers", [1, 2])
def test_an_element_in_a_chain_of_moves_is_always_in_one_list(workers):
    def run(seed):
        world = calm_world(seed, replace(CALM, workers=workers))
        near = b"{%b}near" % A
        ring = [A, near, B, C]
        direct(world, "RPUSH", A, "x")
        calls = [("BRPOPLPUSH", ring[n - 1], ring[n], "0.004") for n in range(len(ring))]
        calls += [("EXISTS", *ring)] * 3

        def heard(call, reply):
            assert call[0] != "EXISTS" or reply == b":1\r\n"

        sharers = [
            Sharer(world, world.workers[n % workers], n, lambda call=call: call, heard)
            for n, call in enumerate(calls, 1)
        ]
        for sharer in sharers[len(ring) :]:
            sharer.quota = 200
        live(world, sharers)

    each_seed(24, run)


@pytest.mark.parametrize("in_multi", [False, True])
def test_a_reader_behind_a_woken_move_finds_the_element_in_one_list(in_multi):
    reads = [("LLEN", A), ("LLEN", B)]

    def run(seed):
        world = calm_world(seed, CALM)
        (waiter,) = together(world, ("BRPOPLPUSH", A, B, 0))
        calls = [("MULTI",), *reads, ("EXEC",)] if in_multi else reads
        reader = Connection(world, 9).send(("RPUSH", A, "x"), *calls)
        live(world, [])
        assert waiter.replies == b"$1\r\nx\r\n"
        assert sorted(reader.replies.split()[-2:]) == [b":0", b":1"]

    each_seed(4, run)


def test_an_unrelated_lock_does_not_cost_a_woken_move_its_turn():
    world = calm_world(0, CALM)
    (waiter,) = together(world, ("BRPOPLPUSH", A, B, 0))
    executor = world.shards[0].executor
    ticket = executor.lock_keys({D: True}, None)
    together(world, ("GET", D), ("LLEN", B))
    Connection(world, 9).send(("RPUSH", A, "x"), ("LPOP", A))
    rest(world)
    executor.unlock(ticket)
    live(world, [])
    assert waiter.replies == b"$1\r\nx\r\n"


def test_a_woken_group_reader_never_gets_half_of_a_transaction():
    world = calm_world(0, CALM)
    for key in (A, B):
        together(world, ("XGROUP", "CREATE", key, "g", "$", "MKSTREAM"))
    read = "XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", A, B, ">", ">"
    (waiter,) = together(world, read)
    both = [("XADD", key, "2-0", "f", "both") for key in (A, B)]
    Connection(world, 9).send(("XADD", A, "1-0", "f", "first"), ("MULTI",), *both, ("EXEC",))
    live(world, [])
    assert b"first" in waiter.replies
    assert waiter.replies.count(b"both") in (0, 2)
