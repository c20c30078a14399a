"""A script that is rerun leaves the Lua state and the server log as if it had run once.

The server may discard a run and start again, for example when the script uses an undeclared key.
"""

import logging

import pytest

from tests.sim.sharers import calm_world
from tests.sim.test_batching import CALM, A, B, C, Connection, rest
from tests.sim.test_pipelined_calls import ask
from tests.support.random_scripts import UNBATCHABLE

BODY = """local found = cjson.encode_max_depth() .. ':' .. math.random(1000000)
cjson.encode_max_depth(cjson.encode_max_depth() + 1)
redis.log(redis.LOG_WARNING, found)
%s
return found"""
NUMBERS = "266445", "682036", "265491", "129111"  # Redis's, after math.randomseed(7)
FIRST = f"1000:{NUMBERS[0]}"
TAILS = {
    "local": "",
    "undeclared key": f"redis.call('get', '{C.decode()}')",
    "unbatchable": UNBATCHABLE,
    "whole server": "redis.call('dbsize')",
}


def seeded_world():
    world = calm_world(1, CALM)
    ask(world, ("EVAL", "math.randomseed(7)", 0))
    return world


def results(replies):
    return [line for line in replies.decode().split() if line.startswith("10")]


@pytest.mark.parametrize("form", ["script", "function", "exec"])
@pytest.mark.parametrize("tail", TAILS)
def test_only_the_accepted_run_leaves_a_trace(form, tail, caplog):
    world = seeded_world()
    text = BODY % TAILS[tail]
    library = f"""#!lua name=lib
    redis.register_function('run', function() {text} end)
    redis.register_function('probe', function() {BODY % ""} end)"""
    ask(world, ("FUNCTION", "LOAD", library))
    probe = ("FCALL", "probe") if form == "function" else ("EVAL", BODY % "")
    calls = {
        "script": [("EVAL", text, 1, A)],
        "function": [("FCALL", "run", 1, A)],
        "exec": [("MULTI",), (*probe, 1, A), ("EVAL", TAILS[tail], 1, A), ("EXEC",)],
    }
    with caplog.at_level(logging.WARNING, "shardis"):
        assert results(ask(world, *calls[form])) == [FIRST]
    assert caplog.messages == [FIRST]
    states = [results(ask(world, (*probe, 1, key)))[0] for key in (A, B, C)]
    assert states == [f"{1000 + runs}:{NUMBERS[runs]}" for runs in (1, 2, 3)]


def test_a_batch_that_loses_a_shard_restores_the_lua_state(caplog):
    world = seeded_world()
    host = world.workers[0].host
    ask(world, ("SET", A, "the larger copy, whose shard runs the batch"))
    client = Connection(world, 7).send(("EVAL", BODY % "", 2, A, B))
    with caplog.at_level(logging.WARNING, "shardis"):
        while FIRST not in caplog.messages:
            assert world.clock.step()
    host.leave(host.shard_client.shard_of(B))
    rest(world)
    assert client.replies.startswith(b"-LOADING")
    assert results(ask(world, ("EVAL", BODY % "", 1, A))) == [FIRST]
