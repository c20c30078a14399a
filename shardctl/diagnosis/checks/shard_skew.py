"""Detects load or data that is spread unevenly over the shards."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardctl.common.status import Status

SKEW_MIN: Final = 1.4
"""Skew is reported when one shard's value is at least this many times its share."""
SKEWED: Final = {"ops": 100.0, "memory": 16 << 20, "keys": 1000}
"""The stats checked for skew, each with the smallest total at which skew is meaningful."""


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
    """Return whether a resize is running, or has placed the slots by their load."""
    return is_resizing(status) or bool(status.shape.get("busy_slots"))
