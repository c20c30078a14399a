"""Computes hash slots in pure Python, so that shardctl runs without the compiled extensions.

Tests compare this with the server's implementation in `protocol.slots`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from crcmod.predefined import mkPredefinedCrcFun
from sortedcontainers import SortedDict

from protocol.key_groups import NO_GROUPS, NONE, KeyGroups, RuleError
from shardctl.common.client import ProtocolError

SLOTS: Final = 16384

_crc16 = mkPredefinedCrcFun("xmodem")


def key_slot(key: bytes, groups: KeyGroups = NO_GROUPS) -> int:
    """The slot of a key on a server with these key groups. O(length)."""
    slot: int = _crc16(groups.hashed_part(key)) % SLOTS
    return slot


def groups_in(info: Mapping[str, str]) -> KeyGroups:
    """Parse the key group rules from the fields of INFO server. Raises ProtocolError."""
    try:
        return KeyGroups.decode(info.get("shardis_key_groups", NONE))
    except RuleError as error:
        raise ProtocolError(f"INFO has invalid key groups: {error}") from None


class Owners:
    """Maps slots to shards, given non-overlapping ranges in any order."""

    def __init__(self, ranges: Iterable[Mapping[str, int]]) -> None:
        self._by_last: SortedDict = SortedDict(
            {one["last"]: (one["first"], one["shard"]) for one in ranges}
        )

    def of(self, slot: int) -> int | None:
        """The shard that owns a slot, or None. O(log ranges)."""
        at = self._by_last.bisect_left(slot)
        if at == len(self._by_last):
            return None
        first, shard = self._by_last.peekitem(at)[1]
        return shard if first <= slot else None
