"""Hash slots, computed independently of the code under test."""

from __future__ import annotations

from binascii import crc_hqx

SLOTS = 16384


def slot(key: bytes) -> int:
    """Return a key's slot: the CRC16 of its hash tag, or of the whole key, modulo 16384."""
    start = key.find(b"{")
    if start >= 0:
        end = key.find(b"}", start + 1)
        if end > start + 1:
            key = key[start + 1 : end]
    return crc_hqx(key, 0) % SLOTS
