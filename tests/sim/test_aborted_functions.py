"""An FCALL that is rolled back leaves no trace, not even in its library's Lua variables.

In these tests, a shard runs the function successfully before its transaction is aborted.
"""

from unittest.mock import patch

import pytest

from tests.sim.sharers import calm_world, live
from tests.sim.test_batching import CALM, A, B, Connection, D, E, direct, rest, together

LIBRARY = """#!lua name=once
local done
redis.register_function('once', function(keys)
    if not done then
        done = true
        redis.call('INCR', keys[1])
        redis.call('INCR', keys[2])
    end
end)"""
CALL = "FCALL", "once", 2, A, B


@pytest.fixture(params=[1, 2, 3])
def world(request):
    world = calm_world(request.param, CALM)
    together(world, ("FUNCTION", "LOAD", LIBRARY))
    return world


def await_speculation(world):
    """Run until a shard has executed the test function's INCR, uncommitted. Return that shard."""
    while True:
        assert world.clock.step()
        for shard in world.shards:
            if "incr" in shard.executor.runner.command_statistics():
                return shard


def assert_next_call_counts(world):
    rest(world)
    together(world, CALL)
    live(world, [])
    assert [direct(world, "GET", key) for key in (A, B)] == [b"1", b"1"]


def test_a_committed_run_keeps_its_variables(world):
    together(world, CALL)
    assert_next_call_counts(world)


def test_its_worker_dies(world):
    Connection(world, 7).send(CALL)
    await_speculation(world)
    with patch.object(world.random, "choice", return_value=world.workers[0]):
        world.kill_worker()
    assert_next_call_counts(world)


def test_a_stalled_batch_is_split(world):
    Connection(world, 7).send(CALL)
    Connection(world, 8).send(("RENAME", D, E))
    world.network.delay_us = lambda: 22_000  # the batch stalls during its second round trip
    await_speculation(world)
    del world.network.delay_us
    assert_next_call_counts(world)


def test_a_watched_key_expires_after_the_locks_are_granted(world):
    client = Connection(world, 7).send(("SET", D, 1, "PX", 5000), ("WATCH", D))
    rest(world)
    world.clock.after((int(direct(world, "PTTL", D)) - 20) * 1000, lambda: None)
    rest(world)
    world.shards[1].stop(world.clock.now_us + 40_000)  # too short to make the batch retry
    client.send(("MULTI",), CALL, ("EXEC",))
    home = await_speculation(world)
    rest(world)
    assert client.replies.endswith(b"*-1\r\n")
    key = (A, B)[home.index]
    together(world, ("FCALL", "once", 2, key, key))
    assert direct(world, "GET", key) == b"2"
