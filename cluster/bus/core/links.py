"""Opens and closes links (bus connections to other nodes), and queues packets for them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from cluster.bus.core import codec
from cluster.bus.core.model import NEVER, Link, Node
from cluster.bus.core.packets import (
    HANDSHAKE,
    MYSELF,
    NO_ADDRESS,
    PFAIL,
    Body,
    Heartbeat,
    Kind,
    Packet,
)
from cluster.bus.core.state import State

GOSSIP_ENTRIES_MIN: Final = 3
NOT_SAMPLED: Final = MYSELF | PFAIL | HANDSHAKE | NO_ADDRESS
SEND_BUFFER_BYTES_MAX: Final = 1 << 30
"""The send buffer limit when cluster-link-sendbuf-limit is 0."""


def connect(state: State, node: Node) -> None:
    link = node.link = Link(state.now, inbound=False, node=node)
    link.connection = state.env.connect(node.address.ip, node.address.bus_port, link)
    if node.ping_sent is None:  # a node that cannot be connected to must time out too
        node.ping_sent = state.now


def close(state: State, link: Link | None) -> None:
    if link is None or link.closed:
        return
    link.closed = True
    link.connection.close()
    state.owed_pongs.pop(link, None)
    if link.node and link.inbound:
        link.node.inbound_link = None
    elif link.node:
        link.node.link = None


def send(state: State, links: Iterable[Link | None], kind: Kind, body: Body = None) -> None:
    """Queue a packet on each of `links` that is not None.

    Send nothing while the local server is unhealthy (for example, a shard is down), or nodes.conf
    cannot be saved.
    """
    targets = [link for link in links if link]
    if not targets or not state.is_healthy:
        return
    myself = state.myself
    packet = Packet(
        kind,
        myself.id,
        state.settings.address,
        myself.flags,
        myself.primary.id if myself.primary else "",
        state.table.current_epoch,
        myself.leader.config_epoch,
        state.offset,
        myself.leader.slots,
        cluster_down=not state.ok,
        paused=state.offers_handover,
        forced=kind is Kind.AUTH_REQ and state.manual is not None,
        body=body,
    )
    data = codec.encode(packet)
    state.outbox += [(link, data) for link in targets]
    state.stats.sent[kind] += len(targets)


def everyone(state: State) -> list[Link | None]:
    return [node.link for node in state.nodes.values() if not node.flags & HANDSHAKE]


def ping(state: State, node: Node, kind: Kind = Kind.PING) -> None:
    if node.link and node.link.established and not state.is_silent:
        send(state, [node.link], kind, _heartbeat(state))
        if node.ping_sent is None:
            node.ping_sent = state.now


def pong(state: State, links: Iterable[Link | None]) -> None:
    """Send a PONG on each link, skipping any that is None.

    The PONGs are postponed while this node is unhealthy, or is still switching from replica to
    primary (`State.is_silent`).
    """
    if state.is_silent:
        state.owed_pongs.update((link, None) for link in links if link)
    else:
        send(state, links, Kind.PONG, _heartbeat(state))


def _heartbeat(state: State) -> Heartbeat:
    """Build a heartbeat body with gossip about a random tenth of the nodes and all PFAIL nodes."""
    wanted = max(GOSSIP_ENTRIES_MIN, len(state.nodes) // 10)
    chosen = [
        node
        for node in _sample(state, wanted + GOSSIP_ENTRIES_MIN)
        if not node.flags & NOT_SAMPLED and (node.link or node.slots)
    ]
    offset, myself = state.unix_offset_ms, state.myself
    gossip = [
        (
            node.id,
            node.address,
            node.flags,
            0 if node.ping_sent is None else (node.ping_sent + offset) // 1000 % 2**32,
            0 if node.pong_received == NEVER else (node.pong_received + offset) // 1000 % 2**32,
        )
        for node in chosen[:wanted] + state.suspects
    ]
    forgotten = {
        node_id: (until - state.now) // 1000
        for node_id, until in state.blacklist.items()
        if until > state.now
    }
    return Heartbeat(gossip, myself.hostname, myself.name, myself.shard_id, forgotten)


def _sample(state: State, count: int) -> list[Node]:
    """Return up to `count` distinct random nodes. O(count) while the membership is unchanged."""
    if not state.shuffled:
        state.shuffled = state.rng.sample(list(state.nodes.values()), len(state.nodes))
    start = state.rng.randrange(len(state.shuffled))
    nodes = state.shuffled[start : start + count]
    return nodes + state.shuffled[: min(start, count - len(nodes))]


def flush(state: State) -> None:
    """Write the queued packets, and close the links that exceed their buffer limit."""
    batches: dict[Link, list[bytes]] = {}
    for link, data in state.outbox:
        batches.setdefault(link, []).append(data)
    state.outbox.clear()
    limit = state.settings.send_buffer_bytes_max or SEND_BUFFER_BYTES_MAX
    for link, batch in batches.items():
        if link.closed:
            continue
        link.connection.send(b"".join(batch))
        if (used := link.connection.buffered_bytes) > limit:
            state.warn(
                f"Closing the cluster link {'from' if link.inbound else 'to'} node {link.node}: "
                f"its send buffer of {used} bytes exceeds cluster-link-sendbuf-limit"
            )
            state.stats.overflows += 1
            close(state, link)
