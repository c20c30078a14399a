"""Formats and parses the lines of CLUSTER NODES and nodes.conf, in redis-server's format."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from functools import lru_cache
from random import Random
from typing import Final

from cluster.bus.core import bitmap, packets
from cluster.bus.core.codec import NODE_ID, sanitize
from cluster.bus.core.model import Node, Table, random_id
from cluster.bus.core.packets import Address
from cluster.bus.core.state import State
from cluster.locked_file import NodesFileError
from cluster.nodes import SERVER_MARK
from protocol.slots import SLOTS
from sessions.cluster.cluster import BUS_PORT_DISTANCE, PORT_MAX

FLAGS: Final = {
    "myself": packets.MYSELF,
    "master": packets.PRIMARY,
    "slave": packets.REPLICA,
    "fail?": packets.PFAIL,
    "fail": packets.FAIL,
    "handshake": packets.HANDSHAKE,
    "noaddr": packets.NO_ADDRESS,
    "nofailover": packets.NO_FAILOVER,
    "noflags": 0,
}
_ADDRESS: Final = re.compile(r"(.{0,45}):(\d+)(?:@(\d+))?")
_OPEN_SLOT: Final = re.compile(r"\[(\d+)-([<>])-(\w+)\]")
_UINT64_MAX: Final = 2**64 - 1


def describe(state: State, node: Node, *, tls: bool = False, for_file: bool = False) -> str:
    settings, address = state.settings, node.address
    where = [f"{address.ip}:{settings.client_port(address, tls=tls)}@{address.bus_port}"]
    if node.hostname or for_file:
        where.append(node.hostname)
    if for_file:
        where.append(f"tls-port={settings.client_port(address, tls=True)}")
        if node.name:
            where.append(f"nodename={node.name}")
        where.append(f"shard-id={node.shard_id}")
    connected = node is state.myself or (node.link and node.link.established)
    words = [
        node.id,
        ",".join(where),
        ",".join(name for name, flag in FLAGS.items() if node.flags & flag) or "noflags",
        node.primary.id if node.primary else "-",
        str(state.unix_ms(node.ping_sent)),
        str(state.unix_ms(node.pong_received)),
        str(node.leader.config_epoch),
        "connected" if connected else "disconnected",
    ]
    if node.slots:
        words.append(_ranges_text(node.slots))
    if node is state.myself:
        marks = {slot: f"[{slot}-<-{peer.id}]" for slot, peer in state.table.importing.items()}
        marks |= {slot: f"[{slot}->-{peer.id}]" for slot, peer in state.table.migrating.items()}
        words += [marks[slot] for slot in sorted(marks)]
    return " ".join(words)


@lru_cache(maxsize=1024)
def _ranges_text(slots: int) -> str:
    return " ".join(
        str(first) if first == last else f"{first}-{last}" for first, last in bitmap.ranges(slots)
    )


def render(state: State) -> str:
    table = state.table
    lines = [
        describe(state, node, for_file=True)
        for node in state.nodes.values()
        if not node.flags & packets.HANDSHAKE
    ]
    epochs = f"currentEpoch {table.current_epoch} lastVoteEpoch {table.last_vote_epoch}"
    return "\n".join([*lines, f"vars {epochs} {SERVER_MARK}\n"])


def parse(text: str, rng: Random, now: int, *, tls: bool) -> Table:
    """Parse a nodes file. If it is empty, return a table with one new node. Raises NodesFileError.

    `tls` is the tls-cluster setting. Nodes that are flagged FAIL count as having failed at `now`.
    """
    lines = {at: words for at, line in enumerate(text.split("\n"), 1) if (words := line.split())}
    if not lines:
        return Table.create(rng)
    nodes: dict[str, Node] = {}
    myself = epochs = None
    for number, words in lines.items():
        with _blame(number):
            if words[0] == "vars":
                epochs = _parse_epochs(words)
                continue
            node = _parse_node(words, rng, tls=tls)
            node.failed_at = now
            if nodes.setdefault(node.id, node) is not node:
                raise ValueError(f"duplicate node {node.id}")
            if node.flags & packets.MYSELF:
                if myself:
                    raise ValueError("a second node is flagged 'myself'")
                myself = node
    if epochs is None:  # without lastVoteEpoch, this node could vote twice in one epoch
        raise NodesFileError(f"line {max(lines)}: the file ends without a 'vars' line")
    if myself is None:
        raise NodesFileError(
            "no node is flagged 'myself'. If the file was written with 'cluster-member shards', "
            "remove it or set another cluster-config-file"
        )
    highest = max(*epochs, *(node.config_epoch for node in nodes.values()))
    table = Table(myself, nodes, highest, epochs[1])
    assigned = 0
    for number, words in lines.items():
        if owner := nodes.get(words[0]):
            with _blame(number):
                _parse_relations(table, owner, words)
                if taken := assigned & owner.slots:
                    raise ValueError(f"slot {bitmap.lowest(taken)} has two owners")
            assigned |= owner.slots
    return table


@contextlib.contextmanager
def _blame(number: int) -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        raise NodesFileError(f"line {number}: {str(error)[:200]}") from None


def _number(word: str, what: str, maximum: int = _UINT64_MAX) -> int:
    if not (word.isascii() and word.isdigit() and int(word) <= maximum):
        raise ValueError(f"invalid {what} {word!r}")
    return int(word)


def _parse_epochs(words: list[str]) -> tuple[int, int]:
    values = dict(zip(words[1::2], words[2::2], strict=False))
    current, voted = (
        _number(values.get(key, ""), key) for key in ("currentEpoch", "lastVoteEpoch")
    )
    return current, voted


def _parse_node(words: list[str], rng: Random, *, tls: bool) -> Node:
    if len(words) < 8:
        raise ValueError(f"expected at least 8 fields, found {len(words)}")
    address, _, rest = words[1].partition(",")
    hostname, *pairs = rest.split(",")
    extras = dict(pair.partition("=")[::2] for pair in pairs)
    node = Node(words[0], extras.get("shard-id") or random_id(rng), 0)
    for name in (node.id, node.shard_id):
        if not NODE_ID.fullmatch(name):
            raise ValueError(f"invalid ID {name!r}")
    for name in words[2].split(","):
        if name not in FLAGS or name == "handshake":
            raise ValueError(f"invalid flag {name!r}")
        node.flags |= FLAGS[name]
    node.address = _parse_address(address, extras, tls=tls)
    node.hostname, node.name = sanitize(hostname), sanitize(extras.get("nodename", ""))
    epoch = _number(words[6], "config epoch")
    # A replica's line shows its primary's config epoch, not its own.
    node.config_epoch = epoch if words[3] == "-" else 0
    return node


def _parse_address(text: str, extras: dict[str, str], *, tls: bool) -> Address:
    match = _ADDRESS.fullmatch(text)
    if match is None:
        raise ValueError(f"invalid address {text!r}")
    # The port in ip:port is the TLS port if there is a tcp-port field, and the plain port if there
    # is a tls-port field. Files from before Redis 7.2 have neither field, and only that one port.
    own, other = ("tls-port", "tcp-port") if tls else ("tcp-port", "tls-port")
    port = _number(extras.get(own, match[2]), "port", PORT_MAX)
    other_port = _number(extras.get(other, match[2] if own in extras else "0"), "port", PORT_MAX)
    bus_port = _number(match[3] or str(port + BUS_PORT_DISTANCE), "bus port", PORT_MAX)
    return Address(sanitize(match[1]), port, other_port, bus_port)


def _parse_relations(table: Table, node: Node, words: list[str]) -> None:
    def known(name: str) -> Node:
        if name not in table.nodes:
            raise ValueError(f"unknown node {name!r}")
        return table.nodes[name]

    if words[3] != "-":
        if node.is_primary or words[3] == node.id:
            raise ValueError("a node cannot be both a master and a replica")
        node.attach(known(words[3]))
        node.shard_id = node.leader.shard_id
    for word in words[8:]:
        if match := _OPEN_SLOT.fullmatch(word):
            open_slots = table.migrating if match[2] == ">" else table.importing
            open_slots[_number(match[1], "slot", SLOTS - 1)] = known(match[3])
        else:
            ends = [_number(end, "slot", SLOTS - 1) for end in word.split("-", 1)]
            if ends[0] > ends[-1]:
                raise ValueError(f"invalid slot range {word!r}")
            node.slots |= bitmap.span(ends[0], ends[-1])
