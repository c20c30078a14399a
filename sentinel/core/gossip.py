"""Sends and receives hello messages, which announce a sentinel and its configuration."""

from __future__ import annotations

from sentinel.core import health, membership, outsiders
from sentinel.core.address import Address
from sentinel.core.election import observe_epoch
from sentinel.core.environment import Value
from sentinel.core.events import notify, reconfigure_clients
from sentinel.core.messages import HELLO_CHANNEL, Hello
from sentinel.core.model import Group, Node, Peer, Server, Stage
from sentinel.core.state import State


def greet(state: State, group: Group, node: Node) -> None:
    if not node.link.ready or _pauses_writes(group, node):
        return
    if isinstance(node, Server) and not outsiders.may_gossip(state, group, node):
        return
    primary = group.advertised.address
    hello = Hello(
        state.settings.announce_ip or node.link.local_ip,
        state.settings.announce_port or state.settings.port,
        state.id,
        state.epoch,
        group.name,
        state.announced(primary),
        primary.port,
        group.config_epoch,
    )

    def on_reply(reply: Value) -> None:
        if isinstance(node, Peer):
            node.can_vote = reply != 0

    node.greeted_at = state.now
    node.link.send(group.command(node, "PUBLISH", HELLO_CHANNEL, str(hello)), on_reply)


def _pauses_writes(group: Group, node: Node) -> bool:
    """Return whether `node` may have paused writes for a failover.

    A PUBLISH sent to such a node would block the connection, and with it any later FAILOVER ABORT.
    """
    failover = group.failover
    if node is group.primary and failover and (failover.coordinated or failover.flushes):
        return failover.stage is not Stage.RECONFIGURATION or node is not failover.chosen
    return isinstance(node, Server) and node.is_failing_over


def receive(state: State, text: str, *, is_relayed: bool = False) -> None:
    """Process a hello message, unless it is malformed, our own, or about an unknown primary.

    `is_relayed` means that it came through a monitored server instead of from its sender.
    """
    hello = Hello.parse(text)
    if hello is None or hello.id == state.id or hello.group not in state.groups:
        return
    group = state.groups[hello.group]
    observe_epoch(state, group, max(hello.epoch, hello.config_epoch))
    address = state.address(hello.host, hello.port)
    peer = _meet(state, group, hello.id, address) if address else None
    if peer is not None:
        peer.hello_at = state.now
        if hello.config_epoch > group.config_epoch:
            _adopt(state, group, peer, hello, is_relayed=is_relayed)


def _meet(state: State, group: Group, id: str, address: Address) -> Peer | None:
    """Return our record of the sentinel that sent a hello, creating or updating it.

    Return None for an unknown sender that cannot be added, because its hostname is unresolved or we
    already know too many sentinels.
    """
    peer = group.peers.get(id)
    if not address.ip or (peer and peer.address.matches(address)):
        return peer
    # Only one sentinel can be at an address, so forget any other that we knew there.
    for replaced in [one for one in group.peers.values() if one.address.matches(address)]:
        notify(state, group, "+sentinel-invalid-addr", replaced)
        membership.remove_peer(state, group, replaced)
    if peer is None:
        if len(group.peers) >= membership.DISCOVERED_MAX:
            return None
        peer = membership.add_peer(state, group, id, address)
        notify(state, group, "+sentinel", peer)
    if not peer.address.matches(address):
        detail = f"ip {address.host} port {address.port} for {id}"
        notify(state, group, "+sentinel-address-switch", detail=detail)
        peer.endpoint.address = address
        peer.link.close()
        state.dirty = True
    return peer


def _promoted(state: State, group: Group, address: Address | None) -> Address | None:
    """Return our own record of `address` if we can see that it has replaced the primary.

    On Redis, any client with access to the channel can publish a hello, so a relayed one proves
    nothing. A real sentinel also sends its hello directly, over a connection that has logged in.
    """
    if health.has_healthy_primary(state, group):
        return None
    promoted = (one.address for one in group.replicas if one.role == "master")
    return next((one for one in promoted if one.matches(address)), None)


def _adopt(state: State, group: Group, sender: Peer, hello: Hello, *, is_relayed: bool) -> None:
    old, new = group.primary.address, state.address(hello.primary_host, hello.primary_port)
    if is_relayed and not old.matches(new):
        new = _promoted(state, group, new)
    if new is None or not new.ip or not outsiders.may_adopt(state, group, new):
        return  # keep the old epoch too, so that the next hello retries this
    group.config_epoch = hello.config_epoch
    group.failover = None
    if new.matches(old):
        # With min-sync-replicas, the same primary was elected again. Discard older observations.
        if group.primary.ballot is not None:
            membership.switch_primary(state, group, old)
        state.save()
        return
    notify(state, group, "+config-update-from", sender)
    membership.switch_primary(state, group, new)
    reconfigure_clients(state, group, "observer", old, new)
