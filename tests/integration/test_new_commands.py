"""Tests that declaring a new multi-key command is enough to make it work across shards.

The commands in tests/support/new_commands.py are run alone, in MULTI and in scripts.
"""

import itertools

import pytest

from tests.support.patience import until
from tests.support.replicas import OK, PROMPT, await_sync, call, follow
from tests.support.resp_client import bulk
from tests.support.servers import Configuration, Shardis
from tests.support.slots import SLOTS, slot

pytestmark = pytest.mark.long

SHARDS = 3
A, B, C = (
    next(key for n in itertools.count() if slot(key := b"k%d" % n) * SHARDS // SLOTS == shard)
    for shard in range(SHARDS)
)
LONG = b"x" * 100_000  # too large to be copied in a batch
STEPS = [
    (("MSET", A, "ab", B, "c"), OK),
    (("CONCAT", C, A, B, A), b":5\r\n"),
    (("GET", C), bulk(b"abcab")),
    (("MSET", A, LONG, B, LONG), OK),
    (("CONCAT", C, A, B), b":200000\r\n"),
    (("BLANK", A, C), b":2\r\n"),
    (("STRLEN", C), b":0\r\n"),
    (("DELALL", A, B), b":1\r\n"),
    (("DELALL", C, B), b":0\r\n"),
    (("EXISTS", A, B, C), b":1\r\n"),
    (("LPOPRPUSH", A, B), b"$-1\r\n"),
    (("RPUSH", A, "1", "2", "3", "4"), b":4\r\n"),
    (("LPOPRPUSH", A, B), bulk(b"1")),
    (("LPOPRPUSH", A, B), bulk(b"2")),
    (("DEL", C), b":1\r\n"),
    (("POPANY", C, B, A), bulk(b"1")),
    (("LINDEX", B, 0), bulk(b"2")),
    (("LLEN", A), b":2\r\n"),
]


class Extended(Shardis):
    def command(self):
        words = super().command()
        words[words.index("router.main")] = "tests.support.new_commands"
        return words


@pytest.fixture(scope="module")
def servers():
    sharded, single = (Extended(Configuration(shards, extra=PROMPT)) for shards in (SHARDS, 1))
    try:
        yield sharded.start(), single.start()
    finally:
        sharded.kill()
        single.kill()


def alone(client, args):
    return client.call(*args)


def in_multi(client, args):
    client.call("MULTI")
    client.call(*args)
    return client.call("EXEC").removeprefix(b"*1\r\n")


def in_stepwise_multi(client, args):
    client.call("MULTI")
    client.call("MOVE", "missing", 1)  # MOVE keeps the transaction out of batches
    client.call(*args)
    return client.call("EXEC").removeprefix(b"*2\r\n:0\r\n")


def in_script(client, args):
    return client.call("EVAL", "return redis.call(unpack(ARGV))", 3, A, B, C, *args)


def run_steps(server, how, after_each=lambda: None):
    with server.client() as client:
        assert client.call("FLUSHALL") == OK
        for args, expected in STEPS:
            assert how(client, args) == expected, args[0]
            after_each()


@pytest.mark.parametrize("how", [alone, in_multi, in_stepwise_multi, in_script])
def test_new_commands_run_across_shards(servers, how):
    run_steps(servers[0], how)


@pytest.mark.parametrize("order", [1, -1], ids=["sharded primary", "sharded replica"])
def test_new_commands_are_replicated(servers, order):
    primary, replica = servers[::order]
    follow(replica, primary)
    try:
        run_steps(primary, alone, lambda: await_sync(primary, replica))
    finally:
        until(lambda: call(replica, "REPLICAOF", "NO", "ONE") == OK)
