"""Runs the sentinel's periodic tick, and manages TILT mode, in which it only observes."""

from __future__ import annotations

from functools import partial
from typing import Final

from sentinel.core import connecting, election, failover, gossip, health, polling, roles
from sentinel.core.events import emit
from sentinel.core.model import Group, Server
from sentinel.core.state import State

TICK_MS: Final = (50, 100)
"""The range of the random tick interval, so that sentinels rarely start elections together."""
SAVE_RETRY_MS: Final = 1000


def tick(state: State) -> int:
    """Run everything that is due, and return the milliseconds until the next tick. O(nodes)"""
    _update_tilt(state)
    if state.dirty and state.now - state.save_failed_at >= SAVE_RETRY_MS:
        state.save()
    for group in state.groups.values():
        if not state.is_tilted:
            _decide(state, group)
        _observe(state, group)
    return state.rng.randint(*TICK_MS)


def _update_tilt(state: State) -> None:
    if state.has_stalled:
        state.tilt_since = state.now
        emit(state, "+tilt", "#tilt mode entered")
    elif state.tilt_since is not None and state.now - state.tilt_since >= state.timings.tilt_period:
        state.tilt_since = None
        emit(state, "-tilt", "#tilt mode exited")
    state.ticked_at = state.now


def _decide(state: State, group: Group) -> None:
    for node in group.nodes:
        health.update_sdown(state, group, node)
    election.update_odown(state, group)
    if failover.is_due(state, group) and state.now - state.save_failed_at >= SAVE_RETRY_MS:
        failover.start(state, group, forced=False)
    election.canvass(state, group, partial(_react, state, group))
    failover.advance(state, group)


def _observe(state: State, group: Group) -> None:
    for node in group.nodes:
        connecting.maintain(state, group, node)
        if isinstance(node, Server):
            polling.poll(state, group, node, partial(_react, state, group, node))
        health.ping(state, group, node)
        if state.now - node.greeted_at >= state.timings.publish_period:
            gossip.greet(state, group, node)


def _react(state: State, group: Group, reporter: Server | None = None) -> None:
    """Act on a vote or an INFO reply at once, instead of at the next tick.

    `reporter` is the server that replied to INFO, or None for a vote.
    """
    if not state.is_tilted:
        if reporter is not None:
            roles.repair(state, group, reporter)
        failover.advance(state, group)
