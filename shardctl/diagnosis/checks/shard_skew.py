"""Detects load or data that is spread unevenly over the shards."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardctl.common.status import Status

SKEW_MIN: Final = 1.4
"""Skew is reported when one shard's value is at least this many times the mean of all shards."""
SKEWED: Final = {"ops": 100.0, "memory": 16 << 20, "keys": 1000}
"""The stats checked for skew, each with the smallest total at which skew is meaningful."""


def skews(shards: Sequence[dict[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return {stat: {"shard": index, "ratio": ratio}} for stats that are uneven across shards.

    The shard is the one with the largest value, and the ratio is that value divided by the mean.
    """
    found = {}
    for name, least in SKEWED.items():
        values = [shard[name] for shard in shards]
        if len(values) < 2 or None in values or sum(values) < least:
            continue
        ratio = max(values) * len(values) / sum(values)
        if ratio >= SKEW_MIN:
            found[name] = {"ratio": round(ratio, 2), "shard": values.index(max(values))}
    return found


def is_resizing(status: Status) -> bool:
    """Return whether `shards auto` is moving slots to change the shard count.

    Meanwhile, the dashboard does not report imbalance (skew) between the shards.
    """
    return bool(status.shape.get("resizing"))


def is_uneven_on_purpose(status: Status) -> bool:
    """Return whether a resize is running, or has placed the slots by their load."""
    return is_resizing(status) or bool(status.shape.get("busy_slots"))
