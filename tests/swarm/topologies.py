"""A primary and its replicas, as standalone servers or as the nodes of a cluster."""

from __future__ import annotations

import binascii
import contextlib
import functools
import itertools
import time
from collections.abc import Iterator
from random import Random
from typing import TYPE_CHECKING, Any

from tests.checking.requests import ACCOUNTS
from tests.checking.workload import Workload
from tests.support.servers import free_ports
from tests.swarm.nodes import Node, until

if TYPE_CHECKING:
    from tests.swarm.clients import Load

FAILOVER_SECONDS = 5  # the server abandons a manual cluster failover after this long


class Group(contextlib.ExitStack):
    """The primary and replicas of one swarm test, with a ledger of the writes that clients sent."""

    load: Load

    def __init__(self, settings: dict[str, Any], random: Random, knobs: str = "") -> None:
        super().__init__()
        self.workload = Workload(self.related_keys("account", ACCOUNTS))
        self.ledger = self.workload.ledger
        self.has_indexes = False
        self.has_relays = False
        self.relayed = 0  # requests answered through a replica
        self.nodes: list[Node] = []  # including those that were removed
        self.replicas: tuple[Node, ...] = ()
        self.joining: Node | None = None  # a new replica, which may still be its own primary
        self.disruptions = 0  # odd while clients may be disconnected
        self._settings, self._random, self._knobs = settings, random, knobs
        self._markers = itertools.count()

    def start(self) -> None:
        self.primary = self._launch()

    def _launch(self) -> Node:
        """Start a server. All but the first get random shard and worker counts."""
        shape = {"shards": self._random.randint(1, 3), "io-workers": self._random.randint(1, 2)}
        settings = self._settings | (shape if self.nodes else {})
        if self.has_relays:
            settings |= {"primary-port": free_ports(1), "protected-mode": "no"}
        node = Node(f"node{len(self.nodes)}", settings, self._knobs)
        self.nodes.append(node)
        self.callback(node.kill)
        node.boot()
        return node

    @contextlib.contextmanager
    def disruption(self) -> Iterator[None]:
        self.disruptions += 1
        yield
        self.disruptions += 1

    def add_replica(self) -> None:
        node = self._launch()
        self.joining = node
        self.replicas += (node,)
        self.join(node)
        node.await_fields("replication", master_link_status="up")
        self.joining = None

    def remove_replica(self, node: Node) -> None:
        node.settings.pop("primary-port", None)  # its relayed clients may be disconnected
        node.crash()
        self.replicas = tuple(one for one in self.replicas if one is not node)

    def await_replication(self) -> float:
        """Wait until a new write reaches all replicas, and return the time just before it was sent.

        The replicas then have all writes that were acknowledged before that time.
        """
        began, marker = time.monotonic(), str(next(self._markers))
        self.primary.insist("SET", "marker", marker)
        for node in self.replicas:
            until(f"a write reaches {node.name}", lambda n=node: n.ask("GET", "marker") == marker)
            node.await_fields("replication", master_link_status="up")
        return began

    def promoted(self, node: Node) -> None:
        """Record the new primary, and make all other running servers follow it."""
        self.replicas = tuple(self.primary if one is node else one for one in self.replicas)
        self.primary = node
        node.settings.pop("replicaof", None)
        for replica in self.replicas:
            self.follow(replica)

    def related_keys(self, name: str, count: int) -> list[str]:
        """Return `count` keys with the prefix `name` that can be used in one multi-key command.

        In a cluster, this means that they all hash to the same slot.
        """
        raise NotImplementedError

    def join(self, node: Node) -> None:
        """Make a new server a replica."""
        raise NotImplementedError

    def follow(self, node: Node) -> None:
        """Make a server of this group, which may be down, a replica of the current primary."""
        raise NotImplementedError

    def fail_over(self, node: Node) -> None:
        """Promote the replica `node` by a coordinated failover, losing no acknowledged write."""
        raise NotImplementedError

    def take_over(self, node: Node) -> None:
        """Promote a replica without its primary's help."""
        raise NotImplementedError


class Standalone(Group):
    def related_keys(self, name: str, count: int) -> list[str]:
        return [f"{name}:{number}" for number in range(count)]

    def join(self, node: Node) -> None:
        self.follow(node)

    def follow(self, node: Node) -> None:
        node.settings["replicaof"] = f"127.0.0.1 {self.primary.port}"
        if not node.ended:
            node.insist("REPLICAOF", "127.0.0.1", self.primary.port)

    def fail_over(self, node: Node) -> None:
        def attempt() -> bool:
            self.primary.ask("FAILOVER", "TO", "127.0.0.1", node.port, "TIMEOUT", 5000)
            self.primary.await_fields("replication", master_failover_state="no-failover")
            return self.primary.ask("ROLE")[0] == "slave"

        until(f"FAILOVER promotes {node.name}", attempt)
        self.promoted(node)

    def take_over(self, node: Node) -> None:
        node.insist("REPLICAOF", "NO", "ONE")
        self.promoted(node)


class Cluster(Group):
    """A cluster with one primary. Automatic failover is off, so only the test changes roles."""

    def start(self) -> None:
        self._settings = self._settings | {
            "cluster-enabled": "yes",
            "cluster-member": "server",
            "search-cluster-queries": "local",
            "cluster-ping-interval": 300,
            "cluster-replica-no-failover": "yes",
        }
        super().start()
        self.primary.insist("CLUSTER", "ADDSLOTSRANGE", 0, 16383)

    def related_keys(self, name: str, count: int) -> list[str]:
        return _keys_of_one_slot(name, count)

    def join(self, node: Node) -> None:
        for other in (self.primary, *self.replicas[:-1]):
            node.insist("CLUSTER", "MEET", "127.0.0.1", other.port)
        node.insist("CLUSTER", "REPLICATE", self.primary.insist("CLUSTER", "MYID"))
        self._await_recognition(node)

    def _await_recognition(self, node: Node) -> None:
        """Wait until the primary knows `node` as a replica, which CLUSTER FAILOVER requires."""
        ours, theirs = (one.insist("CLUSTER", "MYID") for one in (node, self.primary))
        until(
            f"{node.name} is known as a replica",
            lambda: ours in str(self.primary.ask("CLUSTER", "REPLICAS", theirs)),
        )

    def remove_replica(self, node: Node) -> None:
        name = node.insist("CLUSTER", "MYID")
        super().remove_replica(node)
        for other in (self.primary, *self.replicas):
            other.ask("CLUSTER", "FORGET", name)

    def follow(self, node: Node) -> None:
        if not node.ended:
            node.await_fields("replication", master_port=self.primary.port)

    def fail_over(self, node: Node) -> None:
        def attempt() -> bool:
            if node.ask("CLUSTER", "FAILOVER") == "OK":
                deadline = time.monotonic() + FAILOVER_SECONDS + 1
                until("it ends", lambda: is_promoted() or time.monotonic() > deadline)
            return is_promoted()

        def is_promoted() -> bool:
            return node.ask("ROLE")[0] == "master"

        self._await_recognition(node)
        until(f"CLUSTER FAILOVER promotes {node.name}", attempt)
        self.promoted(node)

    def take_over(self, node: Node) -> None:
        node.insist("CLUSTER", "FAILOVER", "TAKEOVER")
        node.await_fields("replication", role="master")
        self.promoted(node)


@functools.cache
def _keys_of_one_slot(name: str, count: int) -> list[str]:
    def slot(key: str) -> int:
        return binascii.crc_hqx(key.encode(), 0) % 16384

    wanted = slot(f"{name}:0")
    keys = (f"{name}:{number}" for number in itertools.count())
    return list(itertools.islice((key for key in keys if slot(key) == wanted), count))


TOPOLOGIES = {"standalone": Standalone, "cluster": Cluster}
