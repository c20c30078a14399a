"""The servers that make up a migration's source: one primary, or the nodes of a cluster."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace

from shardctl.client import Target
from shardctl.key_slots import SLOTS
from shardctl.migrate_servers import MigrationError, Source
from shardctl.nodes import Node, take_cluster


@dataclass(frozen=True, slots=True)
class Topology:
    """Two are equal if the same nodes own the same slots."""

    primaries: list[Target] = field(compare=False)  # in a cluster, those that own slots
    standbys: list[Target] = field(compare=False, default_factory=list)  # all other live nodes
    offline: list[str] = field(compare=False, default_factory=list)
    slots: dict[str, list[tuple[int, int]]] = field(default_factory=dict)  # ordered as `primaries`

    @property
    def is_cluster(self) -> bool:
        return bool(self.slots)

    def owners(self) -> list[int]:
        """For each slot, the index of its primary."""
        owners = [0] * SLOTS
        for index, ranges in enumerate(self.slots.values()):
            for first, last in ranges:
                owners[first : last + 1] = [index] * (last - first + 1)
        return owners

    def current(self) -> Topology:
        """Ask the first node that answers. Raises MigrationError unless the source is stable."""
        errors = []
        for address in (*self.primaries, *self.standbys):
            try:
                source = Source(address)
            except MigrationError as error:
                errors.append(error)
                continue
            with closing(source):
                return discover(source)
        raise errors[0]

    def require_unchanged(self) -> None:
        if self.current() != self:
            raise MigrationError("The source cluster failed over or was resharded.")


@contextmanager
def connected(addresses: Iterable[Target]) -> Iterator[list[Source]]:
    with ExitStack() as stack:
        yield [stack.enter_context(closing(Source(address))) for address in addresses]


def discover(seed: Source) -> Topology:
    """Raises MigrationError if a cluster is down, or in a failover or resharding."""
    info = seed.info("server")
    mode = info.get("redis_mode", info.get("server_mode"))
    if mode != "cluster":
        return Topology([seed.address])
    if "shardis_version" in info and seed.info().get("cluster_member") != "server":
        raise MigrationError("The source is shardis in cluster mode. Use shardctl export.")
    cluster = take_cluster(seed)
    if cluster.state != "ok" or sum(node.slot_count for node in cluster.nodes) != SLOTS:
        raise MigrationError(f"The source is not healthy. {cluster.summary}.")
    primaries = [node for node in cluster.nodes if node.slots]
    others = [node for node in cluster.nodes if not node.slots]
    standbys = [node for node in others if node.health == "online"]
    for node in (*primaries, *standbys):
        with closing(Source(_address(node, seed.address))) as source:
            _require_agreement(source, node)
    return Topology(
        [_address(node, seed.address) for node in primaries],
        [_address(node, seed.address) for node in standbys],
        [node.address for node in others if node.health != "online"],
        {node.id: node.slots for node in primaries},
    )


def _require_agreement(source: Source, expected: Node) -> None:
    """Only a node itself lists its open slots, and it is the first to know of its promotion."""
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


def _address(node: Node, seed: Target) -> Target:
    if node.myself:
        return seed
    if seed.tls and node.hostname:
        return replace(seed, host=node.hostname, port=node.port)
    # Certificates rarely list node IPs. As between Redis nodes, a private CA's signature suffices.
    by_name = seed.verify_hostname and not seed.ca_file
    return replace(seed, host=node.host or seed.host, port=node.port, verify_hostname=by_name)
