"""Tests that cross-shard scripts and commands do not copy too much data between shards.

The server first tries to run such a request on one shard, using copies of the other shards' keys.
It must not copy values that the request never reads. It must also stop copying if a script keeps
asking for more keys.
"""

import pytest

from tests.sim.test_batching import A, B, C, direct, stats
from tests.sim.test_complexity import MeteredWorld

PAGE = b"x" * 50_000


def pages(world, count):
    keys = [b"page:%d" % number for number in range(count)]
    for key in keys:
        direct(world, "SET", key, PAGE, "EX", 1000)
    return keys


@pytest.mark.parametrize(
    "call", ["'UNLINK', key", "'SET', key, 'v', 'XX'", "'EXPIRE', key, 5", "'EXISTS', key"]
)
def test_a_script_copies_no_undeclared_value_that_it_does_not_read(call):
    world = MeteredWorld()
    script = f"for _, key in ipairs(ARGV) do assert(redis.call({call}) ~= 0) end return 1"
    assert world.ask(("EVAL", script, 0, *pages(world, 20))) == b":1\r\n"
    assert world.network.bytes < len(PAGE)


@pytest.mark.parametrize("read", ["'GET', key", "'SET', key, 'v', 'get'", "'GETDEL', key"])
def test_a_script_that_reads_a_key_only_if_it_exists_gets_its_value(read):
    world = MeteredWorld()
    direct(world, "SET", B, PAGE, "EX", 1000)
    script = f"local key = ARGV[1] if redis.call('TTL', key) > 0 then return redis.call({read}) end"
    assert world.ask(("EVAL", script, 1, A, B)) == b"$50000\r\n%b\r\n" % PAGE


def test_destinations_are_not_copied_and_survive_a_write_that_does_not_happen():
    world = MeteredWorld()
    direct(world, "SADD", A, "m")
    for key in (B, C):
        direct(world, "SET", key, PAGE)
    calls = ("RENAMENX", A, B), ("COPY", A, B), ("MSETNX", B, 1, C, 1), ("SUNIONSTORE", C, A)
    assert world.ask(("MULTI",), *calls, ("EXEC",)).endswith(b":0\r\n" * 3 + b":1\r\n")
    assert world.network.bytes < len(PAGE)
    assert stats(world)["batched"] == 1
    assert (direct(world, "GET", B), direct(world, "SCARD", C)) == (PAGE, b"1")


@pytest.mark.parametrize("declared", [False, True])
def test_speculation_gives_up_after_a_few_copies(declared):
    world = MeteredWorld()
    keys = pages(world, 100)
    script = "local n = 0 for _, key in ipairs(ARGV) do n = n + redis.call('STRLEN', key) end"
    head = (len(keys), *keys) if declared else (0,)
    assert world.ask(("EVAL", script + " return n", *head, *keys)) == b":5000000\r\n"
    assert world.network.bytes < 20 * len(PAGE)


def test_a_rollback_restores_a_deleted_string():
    world = MeteredWorld()
    direct(world, "SET", A, PAGE, "EX", 1000)
    direct(world, "SET", B, 1)
    before = [shard.keyspace.used_memory for shard in world.shards]
    script = """local size, ttl = redis.call('STRLEN', KEYS[1]), redis.call('TTL', KEYS[1])
        return {size, ttl, redis.call('DEL', KEYS[1]), redis.call('EXISTS', ARGV[1])}"""
    assert world.ask(("EVAL", script, 1, A, B)) == b"*4\r\n:50000\r\n:1000\r\n:1\r\n:1\r\n"
    assert world.shards[0].keyspace.used_memory < before[0] - len(PAGE)
