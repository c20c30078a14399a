"""Polls servers with INFO for their role, replication progress and replicas."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from protocol.version import TOO_OLD
from sentinel.core import fencing, outsiders
from sentinel.core.election import observe_epoch
from sentinel.core.environment import NEVER, Value
from sentinel.core.events import notify
from sentinel.core.membership import DISCOVERED_MAX, add_replica
from sentinel.core.messages import Report
from sentinel.core.model import Group, Server
from sentinel.core.state import State

URGENT_PERIOD_MS: Final = 1000
REPLIDS_MAX: Final = 16


def poll(state: State, group: Group, server: Server, on_report: Callable[[], None]) -> None:
    """Send INFO to `server` if one is due. Record the reply, then call `on_report`.

    To make an INFO due at once, set `server.polled_at` to NEVER.
    """
    if server is group.primary:
        urgent = group.has_unresolved
    else:
        urgent = bool(group.primary.is_down or group.failover or server.replication.link_down_ms)
    period = state.timings.info_period
    # Poll a server with sentinel-group often: its priority changes at each start, sync and stop.
    if urgent or server.asks_sentinels or server.reported_at < server.polled_at:
        period = min(period, URGENT_PERIOD_MS)
    # Count the period from the last reply, not the last request. Otherwise INFOs would pile up at a
    # slow server, and delay the PINGs behind them until it counted as down.
    is_due = server.answered_at is not None and state.now - server.answered_at >= period
    if not server.link.ready or not (is_due or server.polled_at == NEVER):
        return

    def on_reply(reply: Value) -> None:
        server.answered_at = state.now
        if isinstance(reply, str):
            server.info, server.reported_at = reply, state.now
            _record(state, group, server, Report.parse(reply))
            on_report()

    server.polled_at, server.answered_at = state.now, None
    server.link.send(group.command(server, "INFO"), on_reply)


def _record(state: State, group: Group, server: Server, report: Report) -> None:
    if report.run_id and report.run_id != server.endpoint.run_id:
        if server.endpoint.run_id:
            server.rebooted_at = state.now
            server.replication = replace(server.replication, offset=0)
            notify(state, group, "+reboot", server)
            if group.failover and not group.failover.chosen:
                group.failover.ballots.pop(server, None)
        server.endpoint.run_id = report.run_id
    if report.member_id and server.member_id not in ("", report.member_id):
        notify(state, group, "+volume-lost", server)
    fencing.note_progress(state, group, server.ballot, report.ballot)
    server.member_id, server.ballot = report.member_id, report.ballot
    if report.is_outdated and not server.is_outdated:
        notify(state, group, "+outdated", server, TOO_OLD)
    server.identity, server.is_outdated = report.identity, report.is_outdated
    outsiders.review(state, group)
    if server.is_foreign:
        return
    if report.ballot is not None:
        observe_epoch(state, group, max(report.ballot.promised, report.ballot.epoch))
        fencing.check_permission(state, group, server)
    if report.role not in ("master", "slave"):
        return
    server.listed = report.replicas[:DISCOVERED_MAX]
    server.failover_state, server.asks_sentinels = report.failover_state, report.asks_sentinels
    if report.role != server.role:
        server.role = report.role
        server.role_since = server.upstream_since = state.now
        sign = "+" if report.role == group.kind_of(server) else "-"
        notify(state, group, f"{sign}role-change", server, f"new reported role is {report.role}")
    if report.role == "slave":
        if report.replication.upstream != server.replication.upstream:
            server.upstream_since = state.now
        server.replication = report.replication
    else:
        # Keep the priority and offset that the server had as a replica. If the leader crashes after
        # promoting it, the next leader then makes the same choice.
        server.replication = replace(
            server.replication, link_down_ms=0, is_blank=report.replication.is_blank
        )
        if (replid := report.replication.replid) and replid not in server.replids:
            server.replids = (*server.replids, replid)[-REPLIDS_MAX:]
    if server is group.primary:
        _discover(state, group, report)


def _discover(state: State, group: Group, report: Report) -> None:
    group.has_unresolved = False
    for host, port in report.replicas[:DISCOVERED_MAX]:
        address = state.address(host, port)
        if address is None or len(group.replicas) >= DISCOVERED_MAX:
            continue
        if not address.ip:
            group.has_unresolved = True
        elif replica := add_replica(state, group, address):
            notify(state, group, "+slave", replica)
