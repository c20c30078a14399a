"""Combines hashes for DEBUG DIGEST, which matches redis-server's digest for the same data."""

EMPTY: bytes

def xor(first: bytes, second: bytes) -> bytes:
    """Combine two digests. The order does not matter."""

def add(digest: bytes, data: bytes) -> bytes:
    """Return `digest` with `data` added as an element of an unordered collection."""

def mix(digest: bytes, data: bytes) -> bytes:
    """Return `digest` with `data` mixed in as the next element of a sequence."""

def fold(databases: dict[int, bytes]) -> bytes:
    """Combine the digests of the non-empty databases into that of the dataset."""
