"""Tests that the server picks the cheaper way to run a cross-shard script.

- It can copy the script's keys to one shard, or make a round trip for each command.
- After waiting for locks, it can keep the results of the script's first commands, or run them
  again. It should rerun them only if the wait was long, or if they depend on the current time.
"""

import pytest

from router.worker.transactions.async_transaction import AsyncTransaction
from tests.sim.sharers import calm_world
from tests.sim.test_batching import CALM, A, B, C, direct, together
from tests.sim.test_pipelined_calls import ask, unbatched

SAVE = "for _, key in ipairs(KEYS) do redis.call('sadd', key, ARGV[1]) end"
CHATTY = SAVE + " for i = 1, 12 do redis.call('type', KEYS[1]) end"
RUNS = 6


def tagged(members):
    world = calm_world(1, CALM)
    for key in A, B, C:
        direct(world, "SADD", key, *(f"m{n}" for n in range(members)))
    return world


def batched(world):
    return sum(worker.host.batcher.stats["batched"] for worker in world.workers)


@pytest.mark.parametrize(
    ("text", "members", "in_batches"),
    [(SAVE, 1500, RUNS), (SAVE, 2100, 1), (SAVE, 4500, 1), (CHATTY, 2100, RUNS - 1)],
)
def test_a_lone_script_takes_the_cheaper_of_copies_and_round_trips(text, members, in_batches):
    world = tagged(members)
    for n in range(RUNS):
        assert ask(world, ("EVAL", text, 3, A, B, C, n)) == b"$-1\r\n"
    assert batched(world) == in_batches
    assert [int(direct(world, "SCARD", key)) for key in (A, B, C)] == [members + RUNS] * 3


def test_pipelined_and_concurrent_scripts_still_share_their_copies():
    world, call = tagged(2100), ("EVAL", SAVE, 3, A, B, C, 1)
    ask(world, call)
    ask(world, *[call] * RUNS)
    assert batched(world) == 1 + RUNS
    together(world, *[call] * RUNS)
    assert batched(world) >= 2 * RUNS


def test_lone_scripts_do_not_shorten_the_batches_of_a_later_pipeline():
    world, call = tagged(1500), ("EVAL", SAVE, 3, A, B, C, 1)
    for _ in range(RUNS):
        ask(world, call)
    ask(world, *[call] * RUNS)
    assert world.workers[0].host.batcher.stats["batches"] == RUNS + 1


@pytest.mark.parametrize(
    ("setup", "call", "wait_ms", "is_repeated"),
    [
        ("SET k 1", "INCR k", 3, False),
        ("SET k 1", "INCR k", 1000, True),
        ("SET {k}2 1 EX 99", "HSET k f 1", 3, False),
        ("SET {k}2 1 EX 99", "DEL k {k}2", 3, True),
        ("SET k 1 EX 99", "PERSIST k", 3, True),
        ("SET k 1", "EXPIRE k 99", 3, True),
        ("HSET k f 1", "HEXPIRE k 99 FIELDS 1 f", 3, True),
        ("HSETEX k EX 99 FIELDS 1 f 1", "HDEL k f", 3, True),
        ("DEL k", "XADD k * f 1", 3, True),
    ],
)
def test_first_calls_are_repeated_only_if_the_time_matters(
    monkeypatch, setup, call, wait_ms, is_repeated
):
    world, transactions, take_clocks = unbatched(), [], AsyncTransaction._take_clocks

    def grant_late(transaction, replies):
        take_clocks(transaction, replies)
        transaction.core.time_ms += wait_ms
        transactions.append(transaction)

    ask(world, ("SWAPDB", 0, 1), tuple(setup.split()))
    monkeypatch.setattr(AsyncTransaction, "_take_clocks", grant_late)
    monkeypatch.setattr("router.worker.transactions.scope.LOCK_WAIT_MS_MAX", wait_ms)  # no restart
    reply = ask(world, ("EVAL", "return redis.call(unpack(ARGV))", 2, A, B, *call.split()))
    assert not reply.startswith(b"-")
    assert [one.round_trips for one in transactions] == [2 + is_repeated]
