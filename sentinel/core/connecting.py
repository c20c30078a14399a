"""Maintains a sentinel's connections: reconnects, authenticates, and closes unresponsive ones."""

from __future__ import annotations

from functools import partial
from typing import Final

from protocol.client.redaction import login_error
from protocol.settings.words import bytes_of, text_of
from sentinel.core import gossip, outsiders
from sentinel.core.environment import NEVER, ErrorReply, Value
from sentinel.core.health import log_error
from sentinel.core.link import Link
from sentinel.core.messages import HELLO_CHANNEL
from sentinel.core.model import Group, Node, Peer, Server
from sentinel.core.state import State

MISSED_HELLOS_MAX: Final = 3
"""A pub/sub connection is reopened after this many hello periods without a message.

It should receive at least our own hellos, so silence means that it is broken.
"""


def maintain(state: State, group: Group, node: Node) -> None:
    link, patience = node.link, group.policy.down_after_milliseconds // 2
    if link.pending or not link.is_open:
        _drop_if_silent(state, link, patience)
    retry_before = state.now - min(state.timings.ping_period, patience)
    if link.is_closed and link.dialed_at <= retry_before:
        link.dial(node.address, partial(_open_commands, state, group, node))
    if isinstance(node, Server):
        link = node.subscription
        _drop_if_silent(state, link, MISSED_HELLOS_MAX * state.timings.publish_period)
        if link.is_closed and link.dialed_at <= retry_before:
            link.dial(node.address, partial(_subscribe, state, group, node))


def _drop_if_silent(state: State, link: Link, patience: int) -> None:
    now, minimum_age = state.now, state.timings.min_link_reconnect_period
    if now - link.active_at > patience and now - link.dialed_at > minimum_age:
        link.close()


def _open_commands(state: State, group: Group, node: Node) -> None:
    _log_in(state, group, node, node.link, "cmd")
    endpoint = node.endpoint
    endpoint.pinged_at = NEVER
    if isinstance(node, Server):
        node.polled_at = NEVER
        return

    def verify(reply: Value) -> None:
        # Another sentinel, or this one, may have taken over the peer's address. Its vote would then
        # count twice. Sentinels before 6.2 lack MYID and are trusted.
        endpoint.is_misaddressed = isinstance(reply, str) and reply != endpoint.run_id

    node.link.send(["SENTINEL", "myid"], verify)


def _subscribe(state: State, group: Group, server: Server) -> None:
    link = server.subscription

    def on_message(value: Value) -> None:
        match value:
            case ["message", _, str(text)] if outsiders.may_gossip(state, group, server):
                gossip.receive(state, text, is_relayed=True)
            case ErrorReply(text):
                if not text.startswith("NOAUTH"):  # the command connection logs NOAUTH
                    log_error(state, group, server, "SUBSCRIBE", value)
                link.close()

    _log_in(state, group, server, link, "pubsub")
    link.on_push = on_message
    link.send(group.command(server, "SUBSCRIBE", HELLO_CHANNEL), on_message)


def _log_in(state: State, group: Group, node: Node, link: Link, purpose: str) -> None:
    settings = state.settings
    if not isinstance(node, Peer):
        user, password = group.policy.auth_user, group.policy.auth_pass
    elif settings.sentinel_pass:
        user, password = settings.sentinel_user, settings.sentinel_pass
    else:
        user, password = "", settings.requirepass

    def on_auth(reply: Value) -> None:
        if isinstance(reply, ErrorReply):
            error = login_error(bytes_of(reply.text), bytes_of(password))
            log_error(state, group, node, "AUTH", ErrorReply(text_of(error)))

    if password:
        link.send(group.command(node, "AUTH", *filter(None, (user, password))), on_auth)
    link.send(group.command(node, "CLIENT", "SETNAME", f"sentinel-{state.id[:8]}-{purpose}"))
