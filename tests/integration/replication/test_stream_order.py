"""The stream has every acknowledged write, in order, whatever else the primary is doing."""

import contextlib
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.moving import move
from tests.support.patience import until
from tests.support.replicas import OK, ManualReplica, await_sync, call, follow, info, running
from tests.support.resp_client import parse
from tests.support.servers import free_port

pytestmark = pytest.mark.long

KEYS = [b"b", b"a"]  # on shards 0 and 1


@contextlib.contextmanager
def repeating(server, *pipelines):
    """Send each of the pipelines again and again, on a connection of its own."""

    def run(calls):
        with server.client(60) as client:
            while not stop.is_set():
                client.pipeline(calls)

    stop = threading.Event()
    with ThreadPoolExecutor(len(pipelines)) as pool:
        runs = [pool.submit(run, calls) for calls in pipelines]
        try:
            yield
        finally:
            stop.set()
        for one in runs:
            one.result()


@contextlib.contextmanager
def checking_order(primary):
    """Pipeline writes to two shards in turn, and check that the stream has them in turn."""
    with ManualReplica(primary).sync() as stream:
        with repeating(primary, [("INCR", key) for key in KEYS] * 20):
            yield
        assert call(primary, "LPUSH", "end", 1) == b":1\r\n"
        keys = [args[1] for args in stream.read_through(b"LPUSH") if args[0] == b"INCR"]
    assert [int(parse(call(primary, "GET", key)).value) for key in KEYS] == [len(keys) / 2] * 2
    assert len(keys) > 100
    assert sum(first == second for first, second in itertools.pairwise(keys)) == 0


def test_writes_at_a_shard_port_reorder_no_pipeline():
    with (
        running("--cluster-enabled", "yes", "--cluster-member", "shards", shards=2) as primary,
        checking_order(primary),
        repeating(primary.node(0), [("SET", "{b}other", 1)]),
    ):
        time.sleep(1)


def test_moving_slots_reorders_no_pipeline():
    # These keep the shards busy, so that rounds wait for them when a slot arrives.
    slow = [[("EVAL", "for _ = 1, 200000 do end", 1, b"{%b}slow" % key)] * 2 for key in KEYS]
    block = [("MULTI",), ("SET", "{a}block", 1), ("SET", "{b}block", 1), ("EXEC",)]
    with running(shards=2) as primary, checking_order(primary), repeating(primary, *slow, block):
        for shard in [1, 0] * 12:
            assert move(primary, "0-99", shard)["slots_moved"] == 100


@pytest.mark.parametrize("shards", [1, 2])
def test_a_script_in_flight_during_a_promotion_reaches_the_replica(shards):
    script = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])"
    with running(shards=shards) as primary, running(shards=1) as replica:
        assert call(primary, "CONFIG", "SET", "repl-backlog-size", "64mb") == OK
        follow(replica, primary)
        with repeating(primary, *[[("EVAL", script, 2, *KEYS)] * 8] * 3):
            for _ in range(10):
                assert call(primary, "REPLICAOF", "127.0.0.1", free_port()) == OK
                time.sleep(0.05)
                assert call(primary, "REPLICAOF", "NO", "ONE") == OK
                until(lambda: info(primary)["connected_slaves"] == "1")
        await_sync(primary, replica)
        assert call(replica, "MGET", *KEYS) == call(primary, "MGET", *KEYS)
