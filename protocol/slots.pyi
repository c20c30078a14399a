from collections.abc import Iterable

from protocol.key_groups import KeyGroups

SLOTS: int

def key_slot(key: bytes) -> int:
    """The hash slot of a key, 0 to 16383. O(length of the hashed part)."""

def use_groups(groups: KeyGroups) -> None:
    """Make `key_slot` follow these rules. Stored keys need `protocol.regrouping` instead."""

def active_groups() -> KeyGroups:
    """The rules that `key_slot` follows."""

def keys_outside(keys: Iterable[bytes], groups: KeyGroups, mask: bytes) -> list[bytes]:
    """The keys whose slot under `groups` is 0 in a mask of all slots. O(keys)"""

def mask_of(slots: Iterable[int], value: int = 1) -> bytes:
    """Return one byte per slot: `value` for the given slots, 0 for the others. O(SLOTS)"""
