from collections.abc import Iterable

from protocol.settings.key_groups import KeyGroups

SLOTS: int

def key_slot(key: bytes) -> int:
    """The hash slot of a key, 0 to 16383. O(length of the hashed part)."""

def use_groups(groups: KeyGroups) -> None:
    """Make `key_slot` follow the rules `groups`.

    Once keys are stored, change the rules through `protocol.regrouping` instead.
    """

def active_groups() -> KeyGroups:
    """Return the key group rules that `key_slot` follows."""

def keys_outside(keys: Iterable[bytes], groups: KeyGroups, mask: bytes) -> list[bytes]:
    """Return the keys whose slot, under the rules `groups`, has a zero byte in `mask`. O(keys)

    `mask` has one byte per slot.
    """

def mask_of(slots: Iterable[int], value: int = 1) -> bytes:
    """Return one byte per slot: `value` for the given slots, 0 for the others. O(SLOTS)"""
