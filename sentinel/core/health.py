"""Pings nodes, and decides whether this sentinel by itself considers one down (SDOWN)."""

from __future__ import annotations

import logging
from functools import partial
from typing import Final

from sentinel.core import fencing
from sentinel.core.environment import ErrorReply, Value
from sentinel.core.events import describe, notify
from sentinel.core.model import Group, Node, Server
from sentinel.core.state import State

HEALTHY_ERRORS: Final = ("LOADING", "MASTERDOWN")


def ping(state: State, group: Group, node: Node) -> None:
    """Send a PING if one is due. A missing connection counts as an unanswered PING."""
    endpoint, now = node.endpoint, state.now
    period = min(state.timings.ping_period, group.policy.down_after_milliseconds)
    if node.link.is_open and now - endpoint.pinged_at < period:
        return
    if endpoint.waiting_since is None:
        endpoint.waiting_since = now
    if node.link.ready:
        endpoint.pinged_at = now
        node.link.send(group.command(node, "PING"), partial(_on_pong, state, group, node))


def update_sdown(state: State, group: Group, node: Node) -> None:
    now, since = state.now, node.endpoint.waiting_since
    silent = since is not None and now - since > group.policy.down_after_milliseconds
    is_foreign = isinstance(node, Server) and node.is_foreign
    down = silent or is_foreign or (node is group.primary and _is_unfit_primary(state, group))
    # `last_down_at` delays `roles.repair`, so do not advance it for a server that is down but still
    # replies, as with a DAMAGED error. Such a server can and must be reconfigured.
    is_replying = now - node.endpoint.replied_at <= 2 * state.timings.ping_period
    if down and not (node.is_down and is_replying):
        node.last_down_at = now
    if down != node.is_down:
        node.down_since = now if down else None
        notify(state, group, "+sdown" if down else "-sdown", node)


def has_healthy_primary(state: State, group: Group) -> bool:
    """Return whether the group's primary is up, and has recently reported that role."""
    primary = group.primary
    is_recent = state.now - primary.reported_at < 2 * state.timings.info_period
    return is_recent and not primary.is_down and primary.role == "master"


def log_error(state: State, group: Group, node: Node, command: str, reply: Value) -> None:
    """Log `reply` if it is an error, unless it repeats the last error logged for `node`."""
    if isinstance(reply, ErrorReply) and reply.text != node.endpoint.last_error:
        node.endpoint.last_error = reply.text
        text = f"{command} failed on {describe(state, group, node)}: {reply.text}"
        state.environment.log(logging.WARNING, text)


def _is_unfit_primary(state: State, group: Group) -> bool:
    """Return whether the primary should count as down although it responds.

    That is the case if one of these conditions has lasted too long:
    - The primary reports itself as a replica.
    - It is loading after a restart.
    - With min-sync-replicas, the group needs a new election, e.g. because the primary stepped down.
    """
    primary, policy = group.primary, group.policy
    if primary.ballot is not None and fencing.is_stuck(state, group):
        return True
    if primary.role == "slave":
        grace = policy.down_after_milliseconds + 2 * state.timings.info_period
        return state.now - primary.role_since > grace
    if primary.rebooted_at is None:
        return False
    return 0 < policy.master_reboot_down_after_period < state.now - primary.rebooted_at


def _on_pong(state: State, group: Group, node: Node, reply: Value) -> None:
    endpoint = node.endpoint
    endpoint.replied_at = state.now
    code = reply.text.partition(" ")[0] if isinstance(reply, ErrorReply) else ""
    endpoint.rejects_login = code in ("NOAUTH", "NOPERM")
    if (reply == "PONG" or code in HEALTHY_ERRORS) and not endpoint.is_misaddressed:
        endpoint.healthy_at, endpoint.waiting_since = state.now, None
    elif code == "NOAUTH":
        if not endpoint.last_error:  # otherwise a rejected AUTH has already been logged
            log_error(state, group, node, "PING", reply)
        node.link.close()  # reconnecting retries AUTH
    if not isinstance(node, Server):
        return
    if reply == "PONG":
        node.rebooted_at, node.script_kill_sent = None, False
    elif code == "BUSY" and node.is_down and not node.script_kill_sent:
        node.script_kill_sent = True
        node.link.send(group.command(node, "SCRIPT", "KILL"))
