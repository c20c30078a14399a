"""Sums keys and their memory by the start of their names, for `shardctl bigkeys`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

PREFIXES_MAX: Final = 100_000
PREFIX_CHARACTERS_MAX: Final = 200
NO_PREFIX: Final = "(no prefix)"
OTHERS: Final = "(others)"


@dataclass(slots=True)
class Total:
    keys: int = 0
    bytes: int = 0
    keys_without_ttl: int = 0
    bytes_without_ttl: int = 0


class PrefixTotals:
    """A key's prefix ends with its `depth`th separator, or with its last if it has fewer."""

    def __init__(self, separator: str, depth: int) -> None:
        self._separator, self._depth = separator, depth
        self._totals: dict[str, Total] = {}

    def add(self, key: str, size: int, *, has_ttl: bool) -> None:
        """Count a key. Prefixes beyond PREFIXES_MAX are summed as OTHERS. O(1)"""
        start = key[:PREFIX_CHARACTERS_MAX]
        prefix = start.removesuffix(start.split(self._separator, self._depth)[-1]) or NO_PREFIX
        if prefix not in self._totals and len(self._totals) >= PREFIXES_MAX:
            prefix = OTHERS
        total = self._totals.setdefault(prefix, Total())
        total.keys += 1
        total.bytes += size
        if not has_ttl:
            total.keys_without_ttl += 1
            total.bytes_without_ttl += size

    def largest(self, count: int) -> list[tuple[str, Total]]:
        """Return the prefixes with the most memory. O(prefixes log prefixes)"""
        return sorted(self._totals.items(), key=lambda item: (-item[1].bytes, item[0]))[:count]
