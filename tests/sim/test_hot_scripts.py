"""Scripts with undeclared keys still run in batches when many workers contend for the keys.

A batch runs the scripts of several clients as one transaction, so that they share its round trips.
"""

import itertools
from dataclasses import replace
from unittest.mock import Mock

import pytest

from router.worker.batching import batch
from tests.sim.sharers import Sharer, calm_world, live
from tests.sim.test_batching import CALM, direct, stats

pytestmark = pytest.mark.long

ADD = """local id = redis.call('incr', KEYS[1]) redis.call('hset', 'q:job:' .. id, 'data', 'x')
redis.call('xadd', KEYS[3], '*', 'added', id) return redis.call('lpush', KEYS[2], id)"""
TAKE = """local id = redis.call('rpop', KEYS[1]) local job = redis.call('hgetall', 'q:job:' .. id)
redis.call('del', 'q:job:' .. id) redis.call('xadd', KEYS[2], '*', 'done', id) return #job"""
QUEUE = ("EVAL", ADD, 3, "q:id", "q:wait", "q:events"), ("EVAL", TAKE, 2, "q:wait", "q:events")
COUNT = "redis.call('incr', KEYS[1]) return redis.call('incr', 'total')"


@pytest.fixture
def attempts(monkeypatch):
    monkeypatch.setattr(batch, "attempt", Mock(wraps=batch.attempt))
    yield batch.attempt
    batch.attempt.reset_mock()


def run(world, clients, quota, calls_of):
    workers, sharers, replies = len(world.workers), [], []
    for number in range(clients):
        worker, choose = world.workers[number % workers], itertools.cycle(calls_of(number)).__next__
        sharer = Sharer(world, worker, number + 1, choose, lambda _, reply: replies.append(reply))
        sharer.pipeline_max, sharer.quota = 1, quota
        sharers.append(sharer)
    live(world, sharers)
    assert all(reply.startswith(b":") for reply in replies)


@pytest.mark.parametrize(("seed", "stall_seconds"), [(1, 0.05), (2, 0.005), (3, 1000)])
def test_a_job_queue_does_not_collapse(attempts, monkeypatch, seed, stall_seconds):
    """The scripts of a busy job queue keep running in batches, without a storm of retries.

    This must hold despite long lock waits, and conflicts on keys that the scripts do not declare.
    """
    monkeypatch.setattr("router.worker.batching.batcher.STALL_SECONDS", stall_seconds)
    clients, quota = 256, 8
    world = calm_world(seed, replace(CALM, workers=18))
    run(world, clients, quota, lambda _: QUEUE)
    assert int(direct(world, "XLEN", b"q:events")) == clients * quota
    assert stats(world)["batched"] > 0.98 * clients * quota
    assert attempts.call_count < clients * quota / 4


def test_a_contended_undeclared_key_is_locked_from_the_start(attempts):
    clients, quota = 16, 40
    world = calm_world(1, replace(CALM, workers=8))
    world.network.delay_us = lambda: 50  # a long wait for locks would also cause a retry
    run(world, clients, quota, lambda number: [("EVAL", COUNT, 1, f"user:{number}")])
    assert int(direct(world, "GET", b"total")) == clients * quota
    assert attempts.call_count < 1.2 * stats(world)["batches"]
