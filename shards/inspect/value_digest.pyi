"""Asks a key's type for its part of DEBUG DIGEST."""

from shards.lane.context import Context

def mix_value(ctx: Context, key: bytes, digest: bytes) -> bytes:
    """A digest with the key's type and value mixed in; unchanged if the key is missing. O(n)"""
