"""Computes hash slots in pure Python, so that shardctl runs without the compiled extensions.

Tests compare this with the server's implementation in `protocol.slots`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from crcmod.predefined import mkPredefinedCrcFun

from protocol.settings.key_groups import NO_GROUPS, NONE, KeyGroups, RuleError
from shardctl.common.client import ProtocolError, ServerError

SLOTS: Final = 16384

_crc16 = mkPredefinedCrcFun("xmodem")


def key_slot(key: bytes, groups: KeyGroups = NO_GROUPS) -> int:
    """Return the hash slot of `key`. O(length)

    `groups` are the server's key group rules, which keep keys with a common prefix in one slot.
    """
    slot: int = _crc16(groups.hashed_part(key)) % SLOTS
    return slot


def groups_in(info: Mapping[str, str]) -> KeyGroups:
    """Parse the key group rules in the fields of INFO server. Raises ProtocolError, ServerError.

    These rules keep keys with a common prefix in one slot.
    """
    if "shardis_key_groups_hidden" in info:
        raise ServerError("NOPERM learned key groups need permission to SCAN and read all keys")
    try:
        return KeyGroups.decode(info.get("shardis_key_groups", NONE))
    except RuleError as error:
        raise ProtocolError(f"INFO has invalid key groups: {error}") from None


def slot_owners(ranges: Iterable[Mapping[str, int]]) -> dict[int, int]:
    """Map each assigned slot to its shard, given non-overlapping ranges in any order."""
    return {slot: one["shard"] for one in ranges for slot in range(one["first"], one["last"] + 1)}
