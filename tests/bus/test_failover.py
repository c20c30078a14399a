"""Failovers between shardis and Redis nodes in real mixed clusters."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterator

import pytest
import redis
from redis.exceptions import RedisClusterException, RedisError

from cluster.bus.core.codec import encode
from cluster.bus.core.packets import Address, Heartbeat, Kind, Packet
from tests.bus.fleet import CALM_MS, OURS, Fleet, Member, node_port
from tests.support import certificates, processes
from tests.support.resp_client import RespClient

pytestmark = pytest.mark.extended

KEYS = [f"key:{number}" for number in range(30)]


@pytest.fixture
def fleet() -> Iterator[Fleet]:
    with Fleet() as fleet:
        yield fleet


def replicate(fleet: Fleet, *pairs: tuple[Member, Member]) -> None:
    for primary, replica in pairs:
        assert replica.ask(f"CLUSTER REPLICATE {primary.id}") == "OK"
    fleet.until(lambda: all(replica.follows(primary) for primary, replica in pairs))
    fleet.until(fleet.agrees)


def await_promotion(fleet: Fleet, replica: Member) -> None:
    """Disable failover on all replicas except `replica`, and wait for it to be promoted.

    Otherwise a slow machine could cause other failovers.
    """
    fleet.tell_all("CONFIG SET cluster-replica-no-failover yes cluster-node-timeout 1000")
    replica.ask("CONFIG SET cluster-replica-no-failover no")
    fleet.until(lambda: replica.ask("ROLE")[0] == "master")


def test_a_mixed_cluster_fails_over_after_kill_9(fleet: Fleet) -> None:
    kinds = (OURS, "redis72", OURS, "redis72", OURS, "redis72")
    members = fleet.launch(*map(Member, kinds))
    pairs = list(zip(members[:3], members[3:], strict=True))
    fleet.join(*members[:3])
    replicate(fleet, *pairs)

    def client_works() -> bool:
        with contextlib.suppress(RedisError, RedisClusterException):
            assert [client.get(key) for key in KEYS] == [key.encode() for key in KEYS]
            return all(client.set(key, key) for key in KEYS)
        return False

    with redis.RedisCluster("127.0.0.1", members[2].port, socket_timeout=60) as client:
        assert all(client.set(key, key) for key in KEYS)
        fleet.until(lambda: all(a.ask("DBSIZE") == b.ask("DBSIZE") for a, b in pairs))
        for primary, replica in pairs[:2]:  # Redis replaces shardis, then shardis replaces Redis
            primary.crash()
            await_promotion(fleet, replica)
            fleet.until(client_works)
    fleet.tell_all(f"CONFIG SET cluster-node-timeout {CALM_MS}")
    for primary, _ in pairs[:2]:
        primary.start(wait=False)
    fleet.until(lambda: all(old.follows(new) for old, new in pairs[:2]))


@pytest.mark.distributed
@pytest.mark.parametrize("other", [OURS, "redis72"])
def test_manual_failovers_lose_no_write(fleet: Fleet, other: str) -> None:
    primary, replica = fleet.launch(Member(OURS), Member(other))
    fleet.join(primary)
    replicate(fleet, (primary, replica))
    count = 0
    for _ in range(2):
        fleet.until(lambda primary=primary: primary.ask("EXISTS n") in "01")
        with primary.client(60) as writer:
            assert replica.ask("CLUSTER FAILOVER") == "OK"
            while (reply := writer.call("INCR", "n")).startswith(b":"):
                count += 1
        assert reply == b"-MOVED 3432 127.0.0.1:%d\r\n" % replica.port
        assert int(replica.ask("GET n") or 0) == count
        fleet.until(lambda old=primary, new=replica: old.follows(new) and fleet.agrees())
        primary, replica = replica, primary


@pytest.mark.distributed
def test_blocked_clients_learn_of_a_failover_and_of_an_unassigned_slot(fleet: Fleet) -> None:
    primary, replica = fleet.launch(Member(OURS), Member(OURS))
    fleet.join(primary)
    replicate(fleet, (primary, replica))
    for node, command, error in (
        (primary, "CLUSTER FAILOVER", b"-MOVED 3432 127.0.0.1:%d\r\n" % replica.port),
        (replica, "CLUSTER DELSLOTS 3432", b"-CLUSTERDOWN Hash slot not served\r\n"),
    ):
        fleet.until(lambda node=node: node.ask("EXISTS n") == "0")
        with node.client(60) as blocked:
            blocked.send(b"BLPOP n 0\r\n")
            fleet.until(lambda node=node: "blocked_clients:1" in node.ask("INFO clients"))
            assert replica.ask(command) == "OK"
            assert blocked.read_reply() == error


@pytest.mark.distributed
@pytest.mark.parametrize(("other", "name"), [(OURS, "shardis-s0"), ("redis72", "shardis-s1")])
def test_a_manual_failover_after_a_crash_waits_for_the_full_sync(
    fleet: Fleet, other: str, name: str
) -> None:
    primary, replica = fleet.launch(Member(OURS), Member(other))
    fleet.join(primary)
    replicate(fleet, (primary, replica))
    fleet.until(lambda: primary.ask("SET n 0") == "OK")
    assert primary.ask("WAIT 1 0") == "1"
    primary.ask("CONFIG SET repl-diskless-sync-delay 3600")
    os.kill(primary.child(name), signal.SIGKILL)
    fleet.until(lambda: "state=wait_bgsave" in primary.ask("INFO replication"))
    fleet.until(lambda: all(primary.ask(f"SET {key} 1") == "OK" for key in KEYS))

    assert replica.ask("CLUSTER FAILOVER") == "OK"
    fleet.until(lambda: "Manual failover requested" in primary.log(200))
    time.sleep(1)  # a few heartbeats, in which the stale replica must not be elected
    assert replica.ask("ROLE")[0] == "slave"
    primary.ask("CONFIG SET repl-diskless-sync-delay 0")
    fleet.until(lambda: replica.follows(primary) or primary.follows(replica))
    replica.ask("CLUSTER FAILOVER")  # the first one may have timed out
    fleet.until(lambda: primary.follows(replica))
    assert replica.ask("DBSIZE") == str(len(KEYS) + 1)


@pytest.mark.distributed
@pytest.mark.parametrize("name", ["shardis-s0", "shardis-bus", "shardis-server"])
def test_a_primary_with_a_stopped_process_is_replaced(fleet: Fleet, name: str) -> None:
    ours, *others, replica = fleet.launch(*map(Member, (OURS, *["redis72"] * 3)))
    fleet.join(ours, *others)
    replicate(fleet, (ours, replica))
    fleet.tell_all("CONFIG SET cluster-node-timeout 2000")
    assert ours.is_ok
    with processes.stopped(ours.child(name)):
        fleet.until(lambda: replica.ask("ROLE")[0] == "master")
        assert ours.ask("SET b 1").startswith(("CLUSTERDOWN", "MOVED"))
    assert ours.ask("SET b 1") != "OK"
    fleet.until(lambda: ours.follows(replica))


@pytest.mark.distributed
def test_a_damaged_primary_is_replaced_and_recovers_from_its_successor(fleet: Fleet) -> None:
    ours = Member(OURS, "--appendonly", "no")
    _, *others, replica = fleet.launch(ours, *map(Member, ["redis72"] * 3))
    fleet.join(ours, *others)
    replicate(fleet, (ours, replica))
    assert ours.ask("SET b 1") == "OK"
    fleet.until(lambda: replica.ask("DBSIZE") == "1")
    os.kill(ours.child("shardis-s0"), signal.SIGKILL)
    await_promotion(fleet, replica)
    fleet.until(lambda: ours.follows(replica) and fleet.agrees())
    assert ours.ask("DBSIZE") == "1"


@pytest.mark.distributed
@pytest.mark.parametrize("other", ["redis72", "redis8", "valkey9"])
def test_other_servers_join_over_tls(fleet: Fleet, other: str) -> None:
    options = [*certificates.server_options(), "--tls-cluster", "yes", "--tls-port"]
    ports = node_port(), node_port()
    ours, theirs = fleet.launch(
        Member(OURS, *options, str(ports[0])), Member(other, *options, str(ports[1]))
    )
    fleet.join(ours, theirs, port=ports[0])
    assert ours.ask("GET a") == f"MOVED 15495 127.0.0.1:{theirs.port}"
    context = certificates.client_context()
    with RespClient(ports[0], tls=context) as client:
        assert b":%d@" % ports[1] in client.call("CLUSTER", "NODES")
    with contextlib.suppress(OSError), RespClient(ports[0] + 10000, tls=context) as anonymous:
        anonymous.send(encode(Packet(Kind.PING, "a" * 40, Address(), body=Heartbeat())))
        assert not anonymous.socket.recv(1)


def test_a_replica_that_has_never_synced_needs_takeover(fleet: Fleet) -> None:
    *primaries, replica = fleet.launch(*map(Member, ("redis72", "redis72", "redis72", OURS)))
    fleet.join(*primaries)
    replica.ask("CONFIG SET cluster-replica-validity-factor 0 masterauth wrong")
    assert replica.ask(f"CLUSTER REPLICATE {primaries[0].id}") == "OK"
    fleet.until(fleet.agrees)
    fleet.tell_all("CONFIG SET cluster-node-timeout 1000")
    primaries[0].crash()
    fleet.until(lambda: "empty and has not synced" in replica.log(200))
    assert "empty and has not synced" in replica.ask("CLUSTER FAILOVER FORCE")
    assert replica.ask("ROLE")[0] == "slave"
    assert replica.ask("CLUSTER FAILOVER TAKEOVER") == "OK"
    fleet.until(lambda: replica.ask("ROLE")[0] == "master")
