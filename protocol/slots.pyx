"""CRC16 hash slots: which of the 16384 slots a key belongs to.

The CRC is CCITT/XMODEM (polynomial 0x1021, no reflection, start 0), taken over the hash tag when
the key has one.

Key groups (protocol/settings/key_groups) imply a tag for some keys. The router activates them
before it forks, so that all processes of a server agree on every key's slot. protocol/regrouping
changes them while there is one shard.
"""

from libc.stdint cimport uint32_t

from protocol.slot_rules cimport Rules, compile_rules, slot_under

from protocol.settings.key_groups import NO_GROUPS

cdef Rules active
cdef object active_source = NO_GROUPS

compile_rules(&active, NO_GROUPS)


cdef uint32_t key_slot(const char *key, size_t n) noexcept nogil:
    """The slot of a key. O(n).

    Only what is between the first `{` and the next `}` is hashed; with nothing between
    them, or without either, the whole key is, unless it belongs to a key group.
    """
    return slot_under(&active, key, n)


def use_groups(groups) -> None:
    """Make `key_slot` follow these rules. Stored keys need `protocol.regrouping` instead."""
    global active_source
    compile_rules(&active, groups)
    active_source = groups


def active_groups():
    """The rules that `key_slot` follows."""
    return active_source


def keys_outside(keys, groups, bytes mask not None) -> list:
    """The keys whose slot under `groups` is 0 in a mask of all slots. O(keys)"""
    cdef Rules table
    cdef bytes key
    if len(mask) != SLOTS:
        raise ValueError("the mask needs one byte per slot")
    compile_rules(&table, groups)
    return [key for key in keys if not mask[slot_under(&table, key, len(key))]]


def _key_slot(key: bytes) -> int:
    """The hash slot of a key, 0 to 16383. O(length of the hashed part)."""
    return key_slot(key, <size_t>len(key))


def mask_of(slots, int value=1) -> bytes:
    """A byte for each slot there is: the value for these, 0 for others. O(SLOTS)"""
    mask = bytearray(SLOTS)
    for slot in slots:
        mask[slot] = value
    return bytes(mask)


# Inside the module the name belongs to the C function; Python callers get this one.
globals().update(key_slot=_key_slot, SLOTS=SLOTS)
