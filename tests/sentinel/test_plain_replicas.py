"""A primary with default settings, and a replica that a sentinel can promote."""

from __future__ import annotations

import contextlib
import time

import pytest

from tests.sentinel.fleet import Fleet
from tests.support.processes import stopped
from tests.support.replicas import OK, await_sync, pid_of
from tests.support.resp_client import encode

pytestmark = [pytest.mark.distributed, pytest.mark.safety]
UNKILLABLE = "redis.call('SET', KEYS[1], 1) while true do end"


def start(fleet):
    primary = fleet.add("shardis", "appendonly no", "busy-reply-threshold 500")
    replica = fleet.add("redis", f"replicaof 127.0.0.1 {primary.port}")
    sentinel = fleet.add(
        "theirs",
        f"sentinel monitor main 127.0.0.1 {primary.port} 1",
        "sentinel down-after-milliseconds main 1500",
    )
    fleet.ready()
    fleet.until(lambda: sentinel.healthy("replicas") == 1)
    return primary, replica, sentinel


@contextlib.contextmanager
def slow_script(primary):
    with primary.client() as spinner:
        spinner.send(encode("EVAL", UNKILLABLE, 1, "a"))
        yield


@pytest.mark.parametrize("is_pipelined", [False, True])
@pytest.mark.parametrize("stall", [slow_script, lambda one: stopped(pid_of(one, "shard1"))])
def test_a_failover_during_a_stall_loses_no_acknowledged_write(stall, is_pipelined):
    with Fleet() as fleet:
        primary, replica, sentinel = start(fleet)
        with primary.client() as writer, primary.client() as other:
            both = [("INCR", "{a}2"), ("INCR", "{b}2")]
            other.pipeline(both * 2)
            with stall(primary), contextlib.suppress(TimeoutError, ConnectionError):
                acknowledged = writer.call("INCR", "b")  # behind a pipeline, none may be
                other.send(b"".join(encode(*one) for one in both * is_pipelined))
                try:
                    while (reply := writer.call("INCR", "b", timeout=2)).startswith(b":"):
                        acknowledged = reply
                        time.sleep(0.005)
                finally:
                    fleet.until(lambda: sentinel.primary_port() == replica.port)
        assert int(replica.ask("GET b") or 0) >= int(acknowledged[1:])


def test_without_sentinels_a_stall_keeps_no_acknowledged_write_from_the_replica():
    with Fleet() as fleet:
        primary = fleet.add("shardis", "appendonly no", "health-grace-period 0")
        replica = fleet.add("redis", f"replicaof 127.0.0.1 {primary.port}")
        fleet.ready()
        await_sync(primary, replica)
        with primary.client() as writer, primary.client() as waiting:
            with stopped(pid_of(primary, "shard1")):
                waiting.send(encode("SET", "a", 1))
                acknowledged = 0
                with contextlib.suppress(TimeoutError):
                    while True:
                        acknowledged = int(writer.call("INCR", "b", timeout=1)[1:])
                        time.sleep(0.005)
                assert int(replica.ask("GET b")) == acknowledged
            assert waiting.read_reply() == OK
            assert writer.read_reply() == b":%d\r\n" % (acknowledged + 1)
