"""Lists the nodes of a Redis Cluster, as one of the nodes reports them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from protocol.addresses import split_address
from shardctl.common import render
from shardctl.common.client import Client, ProtocolError, ServerError
from shardctl.common.key_slots import SLOTS
from shardctl.common.status import parse_info

ID_CHARACTERS: Final = 8
HEALTH_FLAGS: Final = {
    "fail": "failed",
    "fail?": "unreachable",
    "handshake": "joining",
    "noaddr": "no address",
}


@dataclass(slots=True)
class Node:
    id: str
    host: str  # empty until the node has met another one
    port: int
    hostname: str
    role: str  # primary or replica
    primary: str  # the ID of a replica's primary
    health: str  # online, disconnected, or a value of HEALTH_FLAGS
    myself: bool
    epoch: int
    slots: list[tuple[int, int]]
    open_slots: list[int]  # migrating or importing; a node reports only its own

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def slot_count(self) -> int:
        return sum(last - first + 1 for first, last in self.slots)


@dataclass(slots=True)
class ClusterStatus:
    state: str  # ok or fail
    nodes: list[Node]  # each primary, followed by its replicas

    @property
    def summary(self) -> str:
        online = sum(node.health == "online" for node in self.nodes)
        assigned = sum(node.slot_count for node in self.nodes)
        return (
            f"Cluster is {'up' if self.state == 'ok' else 'down'}: "
            f"{online} of {len(self.nodes)} nodes online, {assigned:,} of {SLOTS:,} slots assigned"
        )

    def remark(self, node: Node) -> str:
        """Return a short note on a node for display.

        For a replica it names the primary. For a primary it counts the online replicas and the
        slots being migrated.
        """
        if node.role == "replica":
            primary = next((one.address for one in self.nodes if one.id == node.primary), "?")
            return f"replicates {primary}"
        count = sum(one.primary == node.id and one.health == "online" for one in self.nodes)
        if not (count or node.slots or node.open_slots):
            return "no slots"
        text = f"{count or 'no'} {'replicas' if count > 1 else 'replica'} online"
        if node.open_slots:
            text += f", open slots: {len(node.open_slots)}"
        return text


def parse_cluster(info: str, nodes: str) -> ClusterStatus:
    """Parse the replies to CLUSTER INFO and CLUSTER NODES. Raises ProtocolError."""
    try:
        found = [_parse_node(line) for line in nodes.split("\n") if line]
        state = parse_info(info)["cluster_state"]
    except (KeyError, ValueError) as error:
        raise ProtocolError(f"invalid reply to CLUSTER: {error}") from None
    first_slots = {node.id: node.slots[0][0] for node in found if node.slots}

    def place(node: Node) -> tuple[int, str, str, str]:
        group = node.primary or node.id
        return first_slots.get(group, SLOTS), group, node.role, node.address

    return ClusterStatus(state, sorted(found, key=place))


def _parse_node(line: str) -> Node:
    id, address, flag_list, primary, _, _, epoch, link, *slots = line.split()
    flags = flag_list.split(",")
    endpoint, hostname, *_ = f"{address},".split(",")
    host, port = split_address(endpoint.partition("@")[0])
    linked = "online" if link == "connected" else "disconnected"
    ranges = (word.split("-") for word in slots if not word.startswith("["))
    return Node(
        id=id,
        host=host,
        port=int(port),
        hostname=hostname,
        role="replica" if "slave" in flags else "primary",
        primary=primary.strip("-"),
        health=next((text for flag, text in HEALTH_FLAGS.items() if flag in flags), linked),
        myself="myself" in flags,
        epoch=int(epoch),
        slots=[(int(ends[0]), int(ends[-1])) for ends in ranges],
        open_slots=[int(word[1:].partition("-")[0]) for word in slots if word.startswith("[")],
    )


def is_node(client: Client) -> bool:
    """Return whether the server is one node of a Redis Cluster.

    False for a shardis server that presents its own shards as the cluster's nodes.
    """
    info = parse_info(client.call("INFO", "server", "cluster"))
    if "shardis_version" in info:
        return info.get("cluster_member") == "server"
    return "cluster" in (info.get("redis_mode"), info.get("server_mode"))


def take_cluster(client: Client) -> ClusterStatus:
    """Fetch the cluster's status. Raises ServerError, ProtocolError, OSError."""
    return parse_cluster(client.call("CLUSTER", "INFO"), client.call("CLUSTER", "NODES"))


def visible_cluster(client: Client) -> ClusterStatus | None:
    """Fetch the cluster's status, or return None if the server is not a cluster node.

    Also return None for an error reply, such as LOADING or NOPERM.
    """
    try:
        return take_cluster(client) if is_node(client) else None
    except ServerError:
        return None


def table(cluster: ClusterStatus) -> Any:
    rows = [
        [
            node.address + " *" * node.myself,
            node.id[:ID_CHARACTERS],
            node.role,
            node.health,
            render.number(node.slot_count) if node.role == "primary" else "",
            cluster.remark(node),
        ]
        for node in cluster.nodes
    ]
    made = render.table(("node", "id", "role", "health", "slots >", "notes"), rows)
    return render.mark_unhealthy(made, [node.health == "online" for node in cluster.nodes])
