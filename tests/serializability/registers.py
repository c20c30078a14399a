"""Check whether the reads and writes of a register are linearizable.

A register is one key, or several keys that are always written together. Each write must use a
different value. The algorithm is from Gibbons and Korach ("Testing shared memories", 1997), and
takes O(n log n):

1. Group each write with the reads that returned its value.
2. Find each group's *zone*: the time between the earliest end and the latest start of its
   operations.
3. If that end comes before that start, the zone is *forward*. The register must hold the value
   throughout the zone.
4. Otherwise the zone is *backward*. The operations all overlap, so the register needs to hold the
   value for only one instant of the zone.

The register is linearizable if and only if no value is read before it is written, no two forward
zones overlap, and no backward zone lies within a forward one.
"""

from __future__ import annotations

import bisect
import itertools
import math
from collections import defaultdict
from collections.abc import Hashable, Sequence
from typing import NamedTuple


class Access(NamedTuple):
    """A write or read of `value`. Times are in seconds, and `end` is infinite without a reply."""

    start: float
    end: float
    value: Hashable
    is_write: bool


class _Zone(NamedTuple):
    low: float
    high: float
    value: Hashable


def violations(accesses: Sequence[Access]) -> list[str]:
    """Return a description of each way in which one register's `accesses` are not linearizable.

    A value that is read but never written counts as the register's initial value.
    """
    of_value: dict[Hashable, list[Access]] = defaultdict(list)
    for access in accesses:
        of_value[access.value].append(access)
    found: list[str] = []
    forward: list[_Zone] = []
    backward: list[_Zone] = []
    for value, group in of_value.items():
        writes = [access for access in group if access.is_write]
        assert len(writes) <= 1, f"{value!r} is written twice by the clients"
        if not writes:
            group = [Access(-math.inf, -math.inf, value, True), *group]
        elif len(group) == 1 and group[0].end == math.inf:
            continue  # the write got no reply and was never read, so it may not have happened
        elif (early := min(access.end for access in group)) < writes[0].start:
            found.append(f"{value!r} was read until {early:.6f}, before its write {writes[0]}")
            continue
        low = min(access.end for access in group)
        high = max(access.start for access in group)
        if low < high:
            forward.append(_Zone(low, high, value))
        else:
            backward.append(_Zone(high, low, value))
    forward.sort()
    for one, other in itertools.pairwise(forward):
        if other.low < one.high:
            found.append(f"{one.value!r} and {other.value!r} take turns: {one} and {other}")
    lows = [zone.low for zone in forward]
    for zone in backward:
        place = bisect.bisect_left(lows, zone.low) - 1
        if place >= 0 and zone.high < forward[place].high:
            found.append(f"{zone.value!r} comes within {forward[place].value!r}: {zone}")
    return found
