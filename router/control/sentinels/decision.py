"""Which role a starting server takes, given what the others answer. No I/O, and no timeouts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

LINK_DOWN_FACTOR: Final = 10
"""Sentinel's limit on a candidate's staleness, in units of down-after-milliseconds."""

Address = tuple[str, int]
Fields = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class View:
    """One sentinel's answers."""

    id: str
    epoch: int
    primary: Address
    stage: str  # of the failover that it leads; "" for none
    link_down_ms_max: int
    replicas: Mapping[Address, bool]  # whether it might still elect each
    primary_silence_ms: int  # since its last valid reply to PING

    @classmethod
    def of(cls, id: str, group: Fields, primary: Address, replicas: Sequence[Fields]) -> View:
        """Raises KeyError, ValueError.

        `primary` is from GET-MASTER-ADDR-BY-NAME: until a failover ends, its leader's SENTINEL
        MASTER shows the new epoch with the old address.
        """
        patience_ms = LINK_DOWN_FACTOR * int(group["down-after-milliseconds"])
        return cls(
            id,
            int(group["config-epoch"]),
            primary,
            group.get("failover-state", ""),
            patience_ms + int(group.get("s-down-time", 0)),
            {
                (one["ip"], int(one["port"])): "s_down" not in one["flags"].split(",")
                for one in replicas
            },
            int(group["last-ok-ping-reply"]),
        )


def info_fields(text: str) -> dict[str, str]:
    return dict(line.partition(":")[::2] for line in text.split("\r\n"))


def named_primary(views: Sequence[View], sentinels: int) -> Address | None:
    """The primary of the highest epoch; None unless a majority has answered."""
    if len({view.id for view in views}) <= sentinels // 2:
        return None
    return max(views, key=lambda view: view.epoch).primary


def obstacle(
    views: Sequence[View], others: Mapping[Address, Fields | None], *, has_data: bool
) -> str:
    """Why the server that the sentinels name must stay down; "" if it may resume as primary.

    It may have lost writes that its replicas have. `others` has their INFO, or None for no answer.
    """
    if any(view.stage not in ("", "wait_start", "select_slave") for view in views):
        return "a failover is in progress"
    for address, info in others.items():
        name = "{}:{}".format(*address)
        if info is None:
            if not has_data or any(view.replicas.get(address) for view in views):
                return f"{name} does not answer, and may have newer data"
        elif not has_data and _is_empty(info):
            continue
        elif _is_eligible(info, views):
            return f"{name} may have newer data, so the sentinels should promote a replica"
        elif not has_data:
            return (
                f"this server is empty, but {name} is not. Run 'shardctl accept-loss' on the "
                "replica that should become the primary"
            )
    return ""


def _is_eligible(info: Fields, views: Sequence[View]) -> bool:
    if info.get("role") != "slave":
        return True
    down_ms = 1000 * int(info.get("master_link_down_since_seconds", 0))
    is_recent = any(down_ms <= view.link_down_ms_max for view in views)
    return info.get("slave_priority") != "0" and is_recent


def _is_empty(info: Fields) -> bool:
    """A server that has synced is not: it may hold functions or index definitions."""
    is_loaded = info.get("loading") == "0" and info.get("sentinel_state") != "asking"
    has_keys = any(name.startswith("db") and name[2:].isdigit() for name in info)
    return is_loaded and info.get("slave_priority") == "0" and not has_keys
