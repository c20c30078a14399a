"""Computes how much memory may be used for values in transit between shards.

These temporary copies do not count towards maxmemory.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

DEFAULT_PERCENT: Final = 10
DEFAULT_BYTES_MIN: Final = 64 << 20


def transit_budget(values: ConfigValues) -> int:
    """Return the memory limit in bytes for copying values between shards, or 0 for no limit.

    `values` is the configuration. If transit-memory-budget is 0, the limit is derived from
    maxmemory.
    """
    budget: int = values.get("transit-memory-budget", 0)
    maximum: int = values.get("maxmemory", 0)
    if budget or not maximum:
        return budget
    return max(maximum * DEFAULT_PERCENT // 100, DEFAULT_BYTES_MIN)
