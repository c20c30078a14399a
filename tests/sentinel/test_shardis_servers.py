"""Failover of shardis servers that are monitored by both shardis and Redis sentinels."""

from __future__ import annotations

import contextlib
import os
import re
import signal

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.sentinel.fleet import PATIENCE_SECONDS, Fleet
from tests.support.faulty_disk import FaultyDisk
from tests.support.resp_client import encode

pytestmark = pytest.mark.extended

KEYS = [f"key:{number}" for number in range(100)]


@pytest.mark.parametrize(
    ("leading", "voting"),
    [("theirs", "ours"), pytest.param("ours", "theirs", marks=pytest.mark.distributed)],
)
def test_a_client_keeps_working_after_kill_9(leading: str, voting: str) -> None:
    with Fleet() as fleet:
        primary = fleet.add("shardis")
        replica = fleet.add("shardis", "shards 3", f"replicaof 127.0.0.1 {primary.port}")
        # Only the leader can reach its quorum, and it needs the other one's vote.
        leader, voter = sentinels = [
            fleet.add(
                kind,
                f"sentinel monitor main 127.0.0.1 {primary.port} {quorum}",
                "sentinel down-after-milliseconds main 600000",
            )
            for kind, quorum in ((leading, 2), (voting, 3))
        ]
        fleet.ready()
        fleet.until(
            lambda: all(s.healthy("replicas") and s.healthy("sentinels") for s in sentinels)
        )
        discovery = redis.Sentinel([("127.0.0.1", one.port) for one in sentinels])
        for connection in discovery.sentinels:
            fleet.callback(connection.close)
        client = discovery.master_for("main", socket_timeout=120, retry=Retry(NoBackoff(), 0))
        fleet.callback(client.connection_pool.disconnect)
        client.mset(dict.fromkeys(KEYS, "before"))
        assert client.wait(1, 0) == 1

        def write() -> bool:
            with contextlib.suppress(redis.ConnectionError):
                return bool(client.set("after", "failover"))
            return False

        # The timeout is short only while it has to be, so that a stall causes no other failover.
        primary.crash()
        for one in sentinels:
            one.ask("SENTINEL SET main down-after-milliseconds 2000 failover-timeout 8000")
        fleet.until(lambda: leader.primary_port() == voter.primary_port() == replica.port)
        for one in sentinels:
            one.ask("SENTINEL SET main down-after-milliseconds 600000")
        primary.start(wait=False)
        fleet.until(write)
        assert client.mget(KEYS) == [b"before"] * len(KEYS)
        assert "+elected-leader" in leader.log(1000)

        fleet.until(lambda: primary.ask("GET after") == "failover")
        assert primary.ask("SET after again").startswith("READONLY")
        assert "Traceback" not in primary.log(1000) + replica.log(1000)


@pytest.mark.distributed
@pytest.mark.parametrize("kind", ["ours", "theirs"])
@pytest.mark.parametrize("fault", [signal.SIGSTOP, signal.SIGKILL], ids=["stuck", "damaged"])
def test_a_half_dead_primary_is_replaced_and_demoted(kind: str, fault: signal.Signals) -> None:
    with Fleet() as fleet:
        primary = fleet.add("shardis", "shards 2", "health-grace-period 1", "appendonly no")
        replica = fleet.add("shardis", f"replicaof 127.0.0.1 {primary.port}")
        fleet.ready()  # or the sentinel takes a slow start for a failure
        sentinel = fleet.add(
            kind,
            f"sentinel monitor main 127.0.0.1 {primary.port} 1",
            "sentinel down-after-milliseconds main 5000",
        )
        fleet.ready()
        fleet.until(lambda: sentinel.healthy("replicas"))
        primary.ask("MSET a 1 b 1")
        fleet.until(lambda: replica.ask("GET a") == "1")
        pid = int(re.findall(r"shard1:state=up,pid=(\d+)", primary.ask("INFO everything"))[0])
        os.kill(pid, fault)
        fleet.until(lambda: sentinel.primary_port() == replica.port)
        assert primary.ask("SET b 2").startswith(("STUCK", "DAMAGED", "READONLY"))
        if fault == signal.SIGSTOP:
            os.kill(pid, signal.SIGCONT)
        replica.ask("SET a 2")
        fleet.until(lambda: primary.ask("GET a") == "2")


@pytest.mark.distributed
def test_a_hung_disk_causes_a_failover_and_a_slow_one_does_not(tmp_path) -> None:
    disk = FaultyDisk(tmp_path)
    disk.skip_real_syncs()
    with Fleet() as fleet:
        primary = fleet.add("shardis", "appendfsync always")
        primary.crash()
        disk.attach(primary).start()
        replica = fleet.add("redis", f"replicaof 127.0.0.1 {primary.port}")
        fleet.ready()  # or the sentinel takes a slow start for a failure
        sentinel = fleet.add(
            "theirs",
            f"sentinel monitor main 127.0.0.1 {primary.port} 1",
            "sentinel down-after-milliseconds main 5000",  # its PING can queue behind one fsync
        )
        fleet.ready()
        fleet.until(lambda: sentinel.healthy("replicas"))
        with disk.slow(2.5):
            assert primary.ask("MSET a 1 b 1") == primary.ask("SAVE") == "OK"
        assert "Refusing PING" not in primary.log(1000)
        assert sentinel.primary_port() == primary.port
        with disk.hung(), primary.client() as writer, primary.client(PATIENCE_SECONDS) as listener:
            listener.call("SUBSCRIBE", "news")
            writer.send(encode("SET", "a", 2))
            fleet.until(lambda: sentinel.primary_port() == replica.port)
            assert listener.read_to_end() == b""
        replica.ask("SET a 3")
        fleet.until(lambda: primary.ask("GET a") == "3")
