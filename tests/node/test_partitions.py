"""A partitioned primary stops accepting writes, is replaced, and rejoins as a replica."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.node.clusters import THIRDS, address
from tests.node.hosts import Network
from tests.sentinel.fleet import PATIENCE_SECONDS, Process

pytestmark = pytest.mark.distributed


@pytest.fixture
def network() -> Iterator[Network]:
    with Network() as network:
        yield network


def write_and_replicate(primary: Process, member: str) -> None:
    with primary.client(PATIENCE_SECONDS) as client:
        assert client.pipeline([("SADD", "b", member), ("WAIT", 1, 0)]) == [b":1\r\n"] * 2


def test_cluster(network: Network) -> None:
    nodes = [network.node(kind) for kind in ("shardis", "redis", "redis", "shardis")]
    primary, replica = nodes[0], nodes[3]
    network.join(nodes, THIRDS)
    network.replicate(replica, primary)
    network.settle(nodes)
    write_and_replicate(primary, "before")
    for node in nodes:
        assert node.ask("CONFIG SET cluster-node-timeout 5000") == "OK"

    network.isolate(primary)
    network.until(lambda: primary.ask("SADD b lost").startswith("CLUSTERDOWN"))
    network.until(lambda: replica.ask("SADD b after") == "1")
    assert primary.ask("SADD b lost").startswith("CLUSTERDOWN")

    network.heal(primary)
    network.until(lambda: primary.ask("SCARD b").endswith(address(replica)))
    write_and_replicate(replica, "healed")
    assert sorted(replica.ask("SMEMBERS b")) == ["after", "before", "healed"]
    with primary.client(PATIENCE_SECONDS) as client:
        client.call("READONLY")
        network.until(lambda: client.call("SISMEMBER", "b", "lost") == b":0\r\n")


def test_sentinel(network: Network) -> None:
    primary = network.add("shardis", "min-replicas-to-write 1", "min-replicas-max-lag 3")
    replica = network.add("shardis", f"replicaof {primary.host} {primary.port}")
    monitor = f"sentinel monitor main {primary.host} {primary.port} 2"
    sentinels = [network.add(kind, monitor) for kind in ("ours", "theirs", "ours")]
    network.ready()
    network.until(
        lambda: all((s.healthy("replicas"), s.healthy("sentinels")) == (1, 2) for s in sentinels)
    )
    network.insist(primary, "SET ready yes")
    write_and_replicate(primary, "before")

    network.isolate(primary)
    for one in sentinels:
        one.ask("SENTINEL SET main down-after-milliseconds 3000 failover-timeout 8000")
    network.until(lambda: primary.ask("SADD b lost").startswith("NOREPLICAS"))
    network.until(lambda: {one.primary_port() for one in sentinels} == {replica.port})
    network.until(lambda: replica.ask("SADD b after") == "1")

    network.heal(primary)
    network.until(lambda: sorted(primary.ask("SMEMBERS b")) == ["after", "before"])
