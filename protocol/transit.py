"""Computes how much memory may be used for values in transit between shards.

These temporary copies do not count towards maxmemory.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

DEFAULT_PERCENT: Final = 10
DEFAULT_BYTES_MIN: Final = 64 << 20


def transit_budget(values: Mapping[str, Any]) -> int:
    """Return the memory limit, in bytes, for copying values between shards; 0 means no limit.

    `values` is the configuration. A nonzero transit-memory-budget is used as is. Otherwise, if
    maxmemory is set, the limit is DEFAULT_PERCENT of maxmemory, but at least DEFAULT_BYTES_MIN.
    """
    budget: int = values.get("transit-memory-budget", 0)
    maximum: int = values.get("maxmemory", 0)
    if budget or not maximum:
        return budget
    return max(maximum * DEFAULT_PERCENT // 100, DEFAULT_BYTES_MIN)
