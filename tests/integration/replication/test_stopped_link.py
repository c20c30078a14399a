"""A replica that stopped on a command it cannot apply is not promoted, and can be resynced."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.bus.fleet import OURS, Fleet, Member
from tests.support.replicas import OK, await_info, call, crash, follow, info, running
from tests.support.servers import Server, Shardis, free_port

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module")
def pair() -> Iterator[tuple[Shardis, Shardis]]:
    with running() as primary, running() as replica:
        yield primary, replica


def stop_link(primary: Server, replica: Server, *command: str) -> None:
    assert call(primary, "DEBUG", "REPLICATE", *command) == OK
    await_info(replica, master_link_stopped=1)
    assert info(replica)["slave_priority"] == "0"


@pytest.mark.parametrize(
    "bad", ["XY.ADD k", "SELECT 99", "SET k v NEW", "EXEC"], ids=lambda line: line.split()[0]
)
def test_repeating_replicaof_syncs_past_the_bad_command(pair, bad: str) -> None:
    primary, replica = pair
    assert call(replica, "REPLICAOF", "127.0.0.1", primary.port).startswith(b"+OK")
    await_info(replica, master_link_status="up", slave_priority=100)
    stop_link(primary, replica, *bad.split())
    call(primary, "INCR", "missed")
    follow(replica, primary)
    assert info(replica)["slave_priority"] == "100"


def test_the_priority_stays_0_until_a_sync_has_succeeded(pair) -> None:
    primary, replica = pair
    assert call(replica, "REPLICAOF", "127.0.0.1", primary.port).startswith(b"+OK")
    await_info(replica, master_link_status="up")
    stop_link(primary, replica, "XY.ADD", "k")
    assert call(replica, "REPLICAOF", "127.0.0.1", free_port()) == OK
    assert "master_link_stopped" not in info(replica)
    assert info(replica)["slave_priority"] == "0"
    crash(replica, "replicator")
    assert info(replica)["slave_priority"] == "0"
    follow(replica, primary)
    assert info(replica)["slave_priority"] == "100"


def test_cluster_replicate_restarts_a_stopped_link() -> None:
    with Fleet() as fleet:
        primary, replica = fleet.launch(Member("redis72"), Member(OURS))
        fleet.join(primary)
        assert replica.ask(f"CLUSTER REPLICATE {primary.id}") == "OK"
        fleet.until(lambda: replica.follows(primary))
        assert replica.ask(f"CLUSTER REPLICATE {primary.id}") == "OK"  # changes nothing
        stop_link(primary, replica, "XY.ADD", "k")
        assert primary.ask("SET missed 1") == "OK"
        for line in ("CLUSTER FAILOVER", "CLUSTER FAILOVER FORCE"):
            assert "stopped applying" in replica.ask(line)
        assert replica.ask(f"CLUSTER REPLICATE {primary.id}") == "OK"
        fleet.until(lambda: replica.follows(primary) and replica.ask("DBSIZE") == "1")
        assert info(primary, "stats")["sync_full"] == "2"
        assert replica.ask("CLUSTER FAILOVER") == "OK"
        fleet.until(lambda: replica.ask("ROLE")[0] == "master")
