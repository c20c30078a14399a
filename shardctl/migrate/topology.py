"""Finds the servers that make up a migration's source: one primary, or the nodes of a cluster."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace

from shardctl.common.client import Target
from shardctl.common.key_slots import SLOTS
from shardctl.common.node_address import connect_to_node
from shardctl.common.nodes import ClusterStatus, Node, take_cluster
from shardctl.migrate.servers import MigrationError, Source, blaming


@dataclass(frozen=True, slots=True)
class Topology:
    """The source's nodes and slots. Topologies are equal if the same nodes own the same slots."""

    endpoint: Target = field(compare=False)  # as the operator gave it
    primaries: list[Target] = field(compare=False)  # in a cluster, the nodes that own slots
    standbys: list[Target] = field(compare=False, default_factory=list)  # all other live nodes
    offline: list[str] = field(compare=False, default_factory=list)
    # Slot ranges by node ID, in the same order as `primaries`. Empty unless it is a cluster.
    slots: dict[str, list[tuple[int, int]]] = field(default_factory=dict)

    @property
    def is_cluster(self) -> bool:
        return bool(self.slots)

    def owners(self) -> list[int]:
        """Return, for each slot, the index of its owner in `primaries`."""
        owners = [0] * SLOTS
        for index, ranges in enumerate(self.slots.values()):
            for first, last in ranges:
                owners[first : last + 1] = [index] * (last - first + 1)
        return owners

    def current(self) -> Topology:
        """Fetch the source's current topology from the first of its nodes that is reachable.

        Raises MigrationError if the source is down, failing over or resharding.
        """
        errors = []
        for address in (*self.primaries, *self.standbys):
            try:
                source = Source(address)
            except MigrationError as error:
                errors.append(error)
                continue
            with source:
                return discover(source, self)
        raise errors[0]

    def require_unchanged(self) -> None:
        if self.current() != self:
            raise MigrationError("The source cluster failed over or was resharded.")


@contextmanager
def connected(addresses: Iterable[Target]) -> Iterator[list[Source]]:
    with ExitStack() as stack:
        yield [stack.enter_context(Source(address)) for address in addresses]


def discover(seed: Source, previous: Topology | None = None) -> Topology:
    """Return the topology of the source that `seed` is connected to.

    Node addresses from the `previous` topology are tried first. Raises MigrationError if the source
    is down, failing over or resharding.
    """
    info = seed.info("server")
    mode = info.get("redis_mode", info.get("server_mode"))
    if mode != "cluster":
        return Topology(seed.address, [seed.address])
    if "shardis_version" in info and seed.info().get("cluster_member") != "server":
        raise MigrationError("The source is shardis in cluster mode. Use shardctl export.")
    cluster = take_cluster(seed)
    if cluster.state != "ok" or sum(node.slot_count for node in cluster.nodes) != SLOTS:
        raise MigrationError(f"The source is not healthy. {cluster.summary}.")
    primaries = [node for node in cluster.nodes if node.slots]
    others = [node for node in cluster.nodes if not node.slots]
    standbys = [node for node in others if node.health == "online"]
    endpoint = previous.endpoint if previous else seed.address
    known = [*previous.primaries, *previous.standbys] if previous else []
    addresses = {address.node_id: address for address in known}
    # Ask every node. Only the node itself lists the slots that it is migrating or importing, and a
    # promoted node knows of its failover before the others do.
    for node in (*primaries, *standbys):
        with _connect(node, cluster, endpoint, addresses.get(node.id)) as source:
            _require_agreement(source, node)
            addresses[node.id] = source.address
    return Topology(
        endpoint,
        [addresses[node.id] for node in primaries],
        [addresses[node.id] for node in standbys],
        [node.address for node in others if node.health != "online"],
        {node.id: node.slots for node in primaries},
    )


def _require_agreement(source: Source, expected: Node) -> None:
    """Raise MigrationError if the cluster node `source` is part of a resharding or failover.

    That is, if it is migrating or importing a slot, or reports another ID or other slots than
    `expected`.
    """
    node = next(one for one in take_cluster(source).nodes if one.myself)
    if node.open_slots:
        raise MigrationError(
            f"The source cluster is being resharded: slot {node.open_slots[0]} is open on "
            f"{source.address}. Let it finish, or run redis-cli --cluster fix."
        )
    if (node.id, node.slots) != (expected.id, expected.slots):
        raise MigrationError(
            f"The source cluster is in a failover or resharding: its nodes disagree about "
            f"{source.address}."
        )


def _connect(node: Node, cluster: ClusterStatus, endpoint: Target, known: Target | None) -> Source:
    if known is not None:
        with suppress(MigrationError):  # the node's address may have changed
            return Source(known)
    with (
        blaming(replace(endpoint, host=node.host, port=node.port), is_connecting=True),
        connect_to_node(node, cluster, endpoint) as client,
    ):
        return Source(client.target)
