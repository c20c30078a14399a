"""Describes the cluster to clients, when each shard acts as a cluster node with its own port.

It produces the replies to commands such as CLUSTER NODES, and the MOVED and ASK errors. The tests
compare their formats with those of a real Redis Cluster.

All nodes are on one machine, so they share an IP address and differ only in their ports. By
default, shard i uses the server's port + 1 + i. The same offset applies to TLS ports and announced
ports.

Each process has its own copy of the topology, in a `Cluster`.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Literal, Protocol

from protocol.addresses import split_address
from protocol.errors import CROSS_SLOT, SLOT_UNSERVED, CommandError
from protocol.slots import SLOTS, key_slot

if TYPE_CHECKING:
    from protocol.reply import Reply
    from protocol.settings.typed import ConfigValues

BUS_PORT_DISTANCE: Final = 10000
PORT_MAX: Final = 65535
LOOPBACK: Final = "127.0.0.1"
DROPPED: Final = 1
DROPPED_ANOTHERS: Final = 2
"""Values in the mask of slots that a node has marked as unassigned with CLUSTER DELSLOTS.

DROPPED is for the node's own slots, and DROPPED_ANOTHERS for those of another node.
See router/control/topology/shard_ports/slot_assignment.py.
"""


class Reached(Protocol):
    """The local address and transport through which a client is connected."""

    local_address: str
    transport: str


@dataclass(frozen=True, slots=True)
class Node:
    """A node's attributes that never change while the server runs."""

    id: str  # 40 hex digits
    shard_id: str
    epoch: int  # the config epoch: unique, as in a newly created cluster
    port_offset: int = 0  # added to the server's ports; 0 means its index + 1


class Cluster:
    """One process's copy of the cluster topology: the nodes, their slots, and which are down.

    Each node is a shard, and is identified by the shard's index. Each item of `nodes` holds the
    fields of one `Node`. `settings` is the live configuration.
    """

    def __init__(
        self,
        nodes: Sequence[Sequence[Any]],
        settings: ConfigValues,
        *,
        myself: int = 0,
        is_node: bool = False,
    ) -> None:
        self.set_nodes(nodes)
        self.settings = settings
        # The node that CLUSTER NODES flags as "myself". Clients expect that flag, so the main port
        # puts it on the first node.
        self.myself = myself
        # True if this process serves clients as a node, as a shard does on its own port. False for
        # a main port that serves all keys.
        self.is_node = is_node
        self.ranges: list[tuple[int, int, int]] = []  # (first slot, last slot, owner), sorted
        self.down_since_ms: dict[int, int] = {}
        # This node's CLUSTER SETSLOT states: (slot, peer, True if migrating or False if importing).
        self.open: list[tuple[int, int, bool]] = []

    @classmethod
    def of_server(cls, settings: ConfigValues) -> Cluster:
        """Create a Cluster without nodes, for `cluster-member server`.

        In that mode the whole server is one node, and the cluster bus process keeps the topology.
        """
        return cls((), settings, is_node=True)

    # State

    def set_nodes(self, nodes: Sequence[Sequence[Any]]) -> None:
        """Replace the list of nodes. Each item of `nodes` holds the fields of a Node, in order."""
        self.nodes = [Node(*node) for node in nodes]
        self.by_id = {node.id.encode(): index for index, node in enumerate(self.nodes)}

    def set_open(self, states: Iterable[Sequence[int]]) -> None:
        """Record which slots this node is migrating or importing.

        Each item of `states` is (node, slot, peer, is_migrating): `node` is migrating the slot to
        `peer`, or else importing it from `peer`. Items for other nodes are ignored.
        """
        self.open = sorted(
            (slot, peer, bool(gives)) for node, slot, peer, gives in states if node == self.myself
        )

    def update(
        self,
        ranges: Iterable[Sequence[int]],
        shards: Iterable[tuple[int, int, bool]],
        now_ms: int,
    ) -> None:
        """Update the slot owners, and record which nodes are down.

        Each item of `ranges` is (first slot, last slot, owning shard). Each item of `shards` is
        (shard, epoch, whether it is up); the epoch is ignored.
        """
        self.ranges = sorted((first, last, shard) for first, last, shard in ranges)
        self.down_since_ms = {
            shard: since for shard, since in self.down_since_ms.items() if shard < len(self.nodes)
        }
        for shard, _, up in shards:
            if up:
                self.down_since_ms.pop(shard, None)
            else:
                self.down_since_ms.setdefault(shard, now_ms)

    def failed(self, node: int, now_ms: int) -> bool:
        """Whether a node has been down for longer than cluster-node-timeout."""
        since = self.down_since_ms.get(node)
        return since is not None and now_ms - since > self.settings["cluster-node-timeout"]

    def is_down(self, now_ms: int) -> bool:
        """Whether cluster-require-full-coverage makes the cluster refuse commands with keys."""
        return bool(self.settings["cluster-require-full-coverage"]) and (
            self.slots_in_state(now_ms)["assigned"] < SLOTS
            or any(self.failed(owner, now_ms) for owner in self.owners)
        )

    @property
    def owners(self) -> set[int]:
        return {owner for _, _, owner in self.ranges}

    def owned(self, node: int) -> list[tuple[int, int]]:
        """Return a node's slot ranges in ascending order, with adjacent ones merged."""
        found: list[tuple[int, int]] = []
        for first, last, owner in self.ranges:
            if owner != node:
                continue
            if found and found[-1][1] == first - 1:
                found[-1] = found[-1][0], last
            else:
                found.append((first, last))
        return found

    def slots_in_state(self, now_ms: int) -> dict[str, int]:
        """Return the number of slots in each state: assigned, ok, pfail and fail."""
        counts = dict.fromkeys(("assigned", "ok", "pfail", "fail"), 0)
        for first, last, owner in self.ranges:
            state = "ok"
            if owner in self.down_since_ms:
                state = "fail" if self.failed(owner, now_ms) else "pfail"
            counts["assigned"] += last - first + 1
            counts[state] += last - first + 1
        return counts

    # Addresses

    def ip(self, reached: Reached) -> str:
        """Return the IP address to give a client for the nodes of this cluster.

        That is `cluster-announce-ip`, or else the address that the client connected to (`reached`).
        """
        announced = str(self.settings["cluster-announce-ip"] or "")
        if announced:
            return announced
        host = split_address(reached.local_address)[0].partition("%")[0]
        try:
            return str(ipaddress.ip_address(host))
        except ValueError:
            return self._bound()  # a unix socket has no address

    def _bound(self) -> str:
        """Return the first non-wildcard IP in `bind`, or else the loopback address."""
        for word in str(self.settings["bind"]).split():
            try:
                address = ipaddress.ip_address(word.lstrip("-"))
            except ValueError:
                continue
            if not address.is_unspecified:
                return str(address)
        return LOOPBACK

    def port(self, node: int, directive: Literal["port", "tls-port"] = "port") -> int:
        """Return a node's announced port, or 0 if none."""
        if directive == "port":
            announced = self.settings["cluster-announce-port"] or self.settings["port"]
        else:
            announced = self.settings["cluster-announce-tls-port"] or self.settings["tls-port"]
        return announced and announced + self._port_offset(node)

    def port_for(self, node: int, reached: Reached) -> int:
        """Return a node's TLS port for a TLS client, and its plain port for other clients.

        If the node lacks that port, return the other one.
        """
        plain, secure = self.port(node), self.port(node, "tls-port")
        return (secure or plain) if reached.transport == "tls" else (plain or secure)

    def bus_port(self, node: int) -> int:
        """Return the cluster bus port to report for a node. Nothing listens on it."""
        for directive in ("cluster-announce-bus-port", "cluster-port"):
            if self.settings[directive]:
                return int(self.settings[directive]) + self._port_offset(node)
        port = int(self.settings["port"] or self.settings["tls-port"])
        return port + self._port_offset(node) + BUS_PORT_DISTANCE

    def _port_offset(self, node: int) -> int:
        return self.nodes[node].port_offset or node + 1

    def hostname(self) -> str:
        return str(self.settings["cluster-announce-hostname"] or "")

    def endpoint(self, reached: Reached) -> str:
        """Return the host to give a client in MOVED, ASK and CLUSTER SLOTS replies.

        cluster-preferred-endpoint-type decides whether this is an IP address, a hostname or "".
        `reached` is the client's connection.
        """
        match self.settings["cluster-preferred-endpoint-type"]:
            case "hostname":
                return self.hostname() or "?"
            case "unknown-endpoint":
                return ""
            case _:
                return self.ip(reached)

    def moved(self, slot: int, owner: int, reached: Reached) -> bytes:
        """Return the MOVED error that redirects a client to node `owner`, without the leading "-".

        The address in it depends on `reached`, the address and transport that the client used.
        """
        return f"MOVED {slot} {self.endpoint(reached)}:{self.port_for(owner, reached)}".encode()

    def ask(self, slot: int, target: int, reached: Reached) -> bytes:
        """Return the ASK error that redirects a client to node `target`, without the leading dash.

        `reached` is the client's connection, which determines the address and port to report.
        """
        return f"ASK {slot} {self.endpoint(reached)}:{self.port_for(target, reached)}".encode()

    def require_own(self, names: Iterable[bytes], reached: Reached) -> None:
        """Raise CommandError unless all `names` hash to the same slot, and this node owns it.

        `names` are sharded pub/sub channels. `reached` says how the client is connected, which
        determines the address in a MOVED error.
        """
        if not self.nodes:  # see of_server
            return
        slots = {key_slot(name) for name in names}
        if len(slots) > 1:
            raise CommandError(CROSS_SLOT)
        for slot in slots:
            owner = next((node for first, last, node in self.ranges if first <= slot <= last), None)
            if owner is None:
                raise CommandError(SLOT_UNSERVED)
            if owner != self.myself:
                raise CommandError(self.moved(slot, owner, reached))

    # Formats

    def describe(self, node: int, reached: Reached, now_ms: int) -> str:
        """Return a node's line of CLUSTER NODES, without the line ending.

        `reached` says how the client is connected, which decides the IP address and port shown.
        """
        known = self.nodes[node]
        address = f"{self.ip(reached)}:{self.port_for(node, reached)}@{self.bus_port(node)}"
        if self.hostname():
            address += f",{self.hostname()}"
        flags = "myself,master" if node == self.myself else "master"
        down = self.down_since_ms.get(node)
        if down is not None:
            flags += ",fail" if self.failed(node, now_ms) else ",fail?"
        # A live node is always connected to the router, so its last pong is now.
        pong_ms = 0 if node == self.myself else now_ms if down is None else down
        connected = "connected" if down is None or node == self.myself else "disconnected"
        parts = [known.id, address, flags, "-", down or 0, pong_ms, known.epoch, connected]
        parts += [
            f"{first}-{last}" if first != last else str(first) for first, last in self.owned(node)
        ]
        if node == self.myself:
            for slot, peer, gives in self.open:
                parts.append(f"[{slot}-{'>' if gives else '<'}-{self.nodes[peer].id}]")
        return " ".join(map(str, parts))

    def describe_all(self, reached: Reached, now_ms: int) -> bytes:
        """Return the text of CLUSTER NODES."""
        lines = (self.describe(node, reached, now_ms) for node in range(len(self.nodes)))
        return "".join(f"{line}\n" for line in lines).encode()

    def info(self, now_ms: int) -> bytes:
        """Return the text of CLUSTER INFO.

        The message counts are 0, because these nodes are shards of one server and use no cluster
        bus.
        """
        counts = self.slots_in_state(now_ms)
        fields = {
            "cluster_state": "fail" if self.is_down(now_ms) else "ok",
            **{f"cluster_slots_{state}": count for state, count in counts.items()},
            "cluster_known_nodes": len(self.nodes),
            "cluster_size": len(self.owners),
            "cluster_current_epoch": max(node.epoch for node in self.nodes),
            "cluster_my_epoch": self.nodes[self.myself].epoch,
            "cluster_stats_messages_sent": 0,
            "cluster_stats_messages_received": 0,
            "total_cluster_links_buffer_limit_exceeded": 0,
        }
        return "".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode()

    def write_slots(self, reply: Reply, reached: Reached) -> None:
        """Write the reply to CLUSTER SLOTS.

        `reached` is the client's connection, which determines the addresses and ports to report.
        """
        found = sorted(
            (first, last, node) for node in self.owners for first, last in self.owned(node)
        )
        reply.array(len(found))
        for first, last, node in found:
            reply.array(3)
            reply.integer(first)
            reply.integer(last)
            self._write_endpoint(reply, node, reached)

    def _write_endpoint(self, reply: Reply, node: int, reached: Reached) -> None:
        preferred = self.settings["cluster-preferred-endpoint-type"]
        reply.array(4)
        if preferred == "unknown-endpoint":
            reply.null()
        else:
            reply.bulk(self.endpoint(reached).encode())
        reply.integer(self.port_for(node, reached))
        reply.bulk(self.nodes[node].id.encode())
        others = {}
        if preferred != "ip":
            others["ip"] = self.ip(reached)
        if preferred != "hostname" and self.hostname():
            others["hostname"] = self.hostname()
        reply.map(len(others))
        for name, value in others.items():
            reply.bulk(name.encode())
            reply.bulk(value.encode())

    def write_shards(self, reply: Reply, reached: Reached, now_ms: int) -> None:
        """Write the CLUSTER SHARDS reply for a client connected to the address `reached`."""
        reply.array(len(self.nodes))
        for index, node in enumerate(self.nodes):
            ranges = self.owned(index)
            reply.map(2)
            reply.bulk(b"slots")
            reply.array(len(ranges) * 2)
            for first, last in ranges:
                reply.integer(first)
                reply.integer(last)
            reply.bulk(b"nodes")
            reply.array(1)
            fields: dict[str, str | int] = {
                "id": node.id,
                **{
                    directive: self.port(index, directive)
                    for directive in ("port", "tls-port")
                    if self.port(index, directive)
                },
                "ip": self.ip(reached),
                "endpoint": self.endpoint(reached),
            }
            if self.hostname():
                fields["hostname"] = self.hostname()
            fields["role"] = "master"
            fields["replication-offset"] = 0
            fields["health"] = "fail" if self.failed(index, now_ms) else "online"
            reply.map(len(fields))
            for name, value in fields.items():
                reply.bulk(name.encode())
                if isinstance(value, int):
                    reply.integer(value)
                else:
                    reply.bulk(value.encode())
