"""Chooses the replica to promote in a failover."""

from __future__ import annotations

from typing import Final

from sentinel.core.model import Group, Server
from sentinel.core.outsiders import is_unlisted
from sentinel.core.polling import URGENT_PERIOD_MS
from sentinel.core.roles import follows, is_alias
from sentinel.core.state import State

MISSED_PINGS_MAX: Final = 5
MISSED_REPORTS_MAX: Final = 3
LINK_DOWN_FACTOR: Final = 10
"""Limits how long a promotable replica's link may have been down before the primary failed.

The limit is this many times down-after-milliseconds.
"""


def best_replica(state: State, group: Group) -> Server | None:
    """Return the replica to promote, or None if none is eligible.

    The lowest priority number wins, then the most recent data, then the lowest run ID.
    """
    candidates = [replica for replica in group.replicas if _is_eligible(state, group, replica)]
    # If a coordinated failover lost its leader, its target may already be taking writes. Keep it.
    for one in candidates:
        if one.role == "master" and follows(state, group.primary, one):
            return one
    # A primary that restarts may get a new replication ID and a lower offset. So a replica with a
    # newer ID of the primary beats one with an older ID, whatever their offsets.
    held = {one.replication.replid for one in candidates if one.replication.offset}
    superseded = [replid for replid in group.primary.replids if replid in held][:-1]

    def rank(one: Server) -> tuple[int, bool, int, str]:
        link = one.replication
        return link.priority, link.replid in superseded, -link.offset, one.endpoint.run_id

    return min(candidates, key=rank, default=None)


def _is_eligible(state: State, group: Group, replica: Server) -> bool:
    now, down_since = state.now, group.primary.down_since
    silence_max = MISSED_PINGS_MAX * max(state.timings.ping_period, URGENT_PERIOD_MS)
    link_down_max = LINK_DOWN_FACTOR * group.policy.down_after_milliseconds
    report_age_max = silence_max
    if down_since is None:
        report_age_max = max(silence_max, MISSED_REPORTS_MAX * state.timings.info_period)
    else:
        link_down_max += now - down_since
    return (
        replica.is_connected
        and not replica.is_down
        and not is_alias(replica, group.primary)
        and not (replica.is_foreign or replica.is_outdated or is_unlisted(group, replica))
        and replica.replication.priority != 0
        and not replica.replication.is_blank
        and replica.replication.link_down_ms <= link_down_max
        and now - replica.endpoint.healthy_at <= silence_max
        and now - replica.reported_at <= report_age_max
    )
