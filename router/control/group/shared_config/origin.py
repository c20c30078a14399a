"""Tells whether a SHARDIS SHARE request comes from this server's own group. No I/O.

Two groups often have the same name and password, so one wrong or reused address would otherwise
merge their users and settings.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class Origin(NamedTuple):
    group: str  # the group ID, or "" if the server has none yet
    sentinels: Sequence[str]  # as in `Identity`; empty while the server starts
    addresses: Sequence[str]  # sentinel-addresses, in lowercase

    def matches(self, other: Origin) -> bool:
        """Whether both servers have the same group ID, or most sentinels in common.

        One common sentinel is not enough: a machine that changes groups takes its sentinel along.
        """
        if self.group and self.group == other.group:
            return True
        by_id = set(self.sentinels).intersection(other.sentinels)
        by_address = set(self.addresses).intersection(other.addresses)
        half = max(len(self.addresses), len(other.addresses)) // 2
        if not by_id and min(len(self.sentinels), len(other.sentinels)) > half:
            return False  # equal names lead to different sentinels
        return max(len(by_id), len(by_address)) > half
