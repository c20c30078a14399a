"""Detects load or data that is spread unevenly over the shards."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardctl.common import render
from shardctl.common.status import Process, Status

SKEW_MIN: Final = 1.4
"""Skew is reported when one shard's value is at least this many times its share."""
SKEWED: Final = {"ops": 100.0, "memory": 16 << 20, "keys": 1000}
"""The stats checked for skew, each with the smallest total at which skew is meaningful."""
BUSY_PERCENT_MIN: Final = 5
BUSY_SHARE_MIN: Final = 0.5
"""A shard with few slots earns its place with that much of a CPU, and this much of the mean."""


def skews(shards: Sequence[dict[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return {stat: {"shard": index, "ratio": ratio}} for stats that are uneven across shards.

    The ratio is the shard's part of the total, divided by its share. That is an even share, or its
    share of the slots if that is larger, as after `shardctl rebalance --weight`.
    """
    found = {}
    slots = [shard.get("slots", 0) for shard in shards]
    shares = [max(own / max(sum(slots), 1), 1 / len(shards)) for own in slots]
    for name, least in SKEWED.items():
        values = [shard[name] for shard in shards]
        if len(values) < 2 or None in values or sum(values) < least:
            continue
        ratios = [value / share / sum(values) for value, share in zip(values, shares, strict=True)]
        if (ratio := max(ratios)) >= SKEW_MIN:
            found[name] = {"ratio": round(ratio, 2), "shard": ratios.index(ratio)}
    return found


def is_resizing(status: Status) -> bool:
    """Return whether `shards auto` is moving slots to change the shard count.

    Meanwhile, the dashboard does not report imbalance (skew) between the shards.
    """
    return bool(status.shape.get("resizing"))


def is_uneven_on_purpose(status: Status) -> bool:
    """Return whether a resize is running, or the current load justifies a placement by load."""
    if is_resizing(status):
        return True
    if not status.shape.get("busy_slots"):
        return False
    mean = sum(one.get("cpu_percent") or 0 for one in status.shards) / len(status.shards)
    percent: float = sparsest(status).get("cpu_percent") or 0
    return percent >= max(BUSY_PERCENT_MIN, mean * BUSY_SHARE_MIN)


def sparsest(status: Status) -> Process:
    """Return the shard with the fewest slots."""
    return min(status.shards, key=lambda one: one["slots"])


def describe_placement(status: Status) -> str:
    """Say when the slots were placed by load, and what the shard with the fewest does now."""
    shard, age = sparsest(status), status.shape["busy_age_seconds"]
    when = f"{render.duration(age)} ago"
    percent = shard.get("cpu_percent")
    return (
        f"The slots were placed around one that was busy {when}. Shard {shard['index']} has the "
        f"fewest ({render.number(shard['slots'])}), and now holds {render.number(shard['keys'])} "
        f"keys{'' if percent is None else f' and uses {percent:.0f}% of a CPU'}"
    )
