"""Decides a starting server's role from the replies of the sentinels and the other servers.

This module does no I/O, and no decision depends on a timeout.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from replication.election.identity import ID_FIELD, NO_ID
from router.control.group.membership.position import PENDING, Position

LINK_DOWN_FACTOR: Final = 10
"""Sentinel skips a replica whose link has been down longer than this * down-after-milliseconds."""
CHOOSE: Final = (
    "To choose the primary yourself, run 'shardctl accept-loss' on a replica, or send this server "
    "REPLICAOF NO ONE. The others will lose any data that it lacks"
)

Address = tuple[str, int]
Fields = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class View:
    """One sentinel's report on the group: its primary, epoch, replicas and failover stage."""

    id: str
    epoch: int
    primary: Address
    stage: str  # the stage of the failover that this sentinel leads, or ""
    link_down_ms_max: int
    replicas: Mapping[Address, bool]  # True unless this sentinel considers the replica down
    primary_silence_ms: int  # time since the primary's last valid reply to PING
    down_in_ms: float = math.inf  # until this sentinel considers a silent primary down

    @classmethod
    def of(cls, id: str, group: Fields, primary: Address, replicas: Sequence[Fields]) -> View:
        """Build a view from the replies of the sentinel whose ID is `id`.

        `group` is its reply to SENTINEL MASTER, `primary` to GET-MASTER-ADDR-BY-NAME, and
        `replicas` to SENTINEL REPLICAS. Raises KeyError or ValueError if a reply is malformed.
        """
        down_after_ms = int(group["down-after-milliseconds"])
        return cls(
            id,
            int(group["config-epoch"]),
            # Not from `group`: during a failover, that can pair the new epoch with the old address.
            primary,
            group.get("failover-state", ""),
            LINK_DOWN_FACTOR * down_after_ms + int(group.get("s-down-time", 0)),
            {
                (one["ip"], int(one["port"])): "s_down" not in one["flags"].split(",")
                for one in replicas
            },
            int(group["last-ok-ping-reply"]),
            down_after_ms - int(group.get("last-ping-sent", 0)),
        )


def info_fields(text: str) -> dict[str, str]:
    return dict(line.partition(":")[::2] for line in text.split("\r\n"))


def named_primary(views: Sequence[View], sentinels: int) -> Address | None:
    """Return the primary's address according to the sentinel with the highest epoch.

    `sentinels` is the number of sentinels in the group. Return None unless `views` has reports from
    a majority of them.
    """
    if len({view.id for view in views}) <= sentinels // 2:
        return None
    return max(views, key=lambda view: view.epoch).primary


def position_in(info: Fields) -> Position | None:
    return Position.parse(info.get("member_position", ""))


def obstacle(
    views: Sequence[View],
    others: Mapping[Address, Fields | None],
    *,
    has_data: bool,
    position: Position | None,
    needs_replica: bool,
    group: str = "",
) -> str:
    """Return why this restarted server must not resume as the primary, or "" if it may.

    The sentinels still name it as the primary, but it may have lost writes that a replica has.

    - `views`: the sentinels' reports on the group.
    - `others`: each other server's INFO, or None if it did not answer.
    - `has_data`, `position`: whether this server has data, and how recent it is (None if unknown).
    - `needs_replica`: min-replicas-to-write is in effect, so another server must answer first.
    - `group`: the group ID that is stored with this server's data, or "".
    """
    if any(view.stage not in ("", "wait_start", "select_slave") for view in views):
        return "a failover is in progress"
    is_lost = position is None and not has_data
    for address, info in others.items():
        name = "{}:{}".format(*address)
        if info is None:
            if is_lost or any(view.replicas.get(address) for view in views):
                return f"{name} does not answer, and may have newer data"
        elif info.get("member_position") == PENDING:
            return f"{name} is loading, and may have newer data"
        elif _is_eligible(info, views):
            return f"{name} may have newer data, so the sentinels should promote a replica"
        elif theirs := position_in(info):
            if position is not None and _has_other_id(info, group):
                return f"{name} and this server have data from different groups. {CHOOSE}"
            if position is None and has_data:
                return f"{name} has the group's data, and this server's is of unknown age. {CHOOSE}"
            if position is None or theirs.is_ahead_of(position):
                return f"{name} has newer data. Once all answer, the newest takes over. {CHOOSE}"
        elif not has_data and not _is_empty(info) and (is_lost or "damaged" not in info):
            return f"this server is empty, but {name} is not. {CHOOSE}"
    if needs_replica and others and not any(others.values()):
        return (
            "no other server answers, and they may have newer data. To start without them, send "
            "this server REPLICAOF NO ONE"
        )
    return ""


def is_successor(
    named: Fields,
    others: Sequence[Fields | None],
    *,
    has_data: bool,
    position: Position | None,
    group: str = "",
) -> bool:
    """Whether this replica should take over from a restarted primary that has lost data.

    It should if all other servers have answered, and none has newer data than this replica.

    - `named`: the INFO of the server that the sentinels name as the primary.
    - `others`: the INFO of each remaining server, or None if it did not answer.
    - `has_data`, `position`: whether this replica has data, and how recent it is (None if unknown).
    - `group`: the group ID that is stored with this replica's data, or "".
    """
    members = [info for info in (named, *others) if info is not None]
    if len(members) <= len(others) or named.get("sentinel_state") != "asking":
        return False
    positions = []
    for info in members:
        if info.get("member_position", PENDING) == PENDING or info.get("role") != "slave":
            return False
        if theirs := position_in(info):
            if position is not None and _has_other_id(info, group):
                return False
            positions.append(theirs)
        elif _has_keys(info) or "damaged" in info:
            return False  # that member has data, but no position to compare
    if position is None:
        return has_data and not positions
    theirs = position_in(named)
    if theirs and not any(one.is_ahead_of(theirs) for one in (position, *positions)):
        return False
    return all(position.rank >= one.rank for one in positions)


def is_stale(link_down_ms: int, views: Sequence[View]) -> bool:
    """Whether a replica has been disconnected so long that no sentinel would promote it.

    `link_down_ms` is how long its replication link has been down. `views` has the longest downtime
    that each sentinel accepts.
    """
    return all(link_down_ms > view.link_down_ms_max for view in views)


def _has_other_id(info: Fields, group: str) -> bool:
    """Whether `info` shows another group ID than `group`, so that positions cannot be compared."""
    return bool(group) and info.get(ID_FIELD, NO_ID) not in (NO_ID, group)


def _is_eligible(info: Fields, views: Sequence[View]) -> bool:
    if info.get("role") != "slave":
        return True
    down_ms = 1000 * int(info.get("master_link_down_since_seconds", 0))
    return info.get("slave_priority") != "0" and not is_stale(down_ms, views)


def _is_empty(info: Fields) -> bool:
    """Whether this INFO shows a server that has no keys and has never synced.

    Having no keys is not enough: a server that has synced may hold functions or index definitions.
    """
    has_counted = "member_position" in info or info.get("sentinel_state") != "asking"
    is_loaded = info.get("loading") == "0" and has_counted
    return is_loaded and info.get("slave_priority") == "0" and not _has_keys(info)


def _has_keys(info: Fields) -> bool:
    return any(name.startswith("db") and name[2:].isdigit() for name in info)
