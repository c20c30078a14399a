"""Describes the internal layout of collections for DEBUG, without recording a key access."""

from __future__ import annotations

from shards.inspect.hashtables import Figures
from shards.keyspace.keyspace import Keyspace

def quicklist_figures(
    keyspace: Keyspace, database: int, key: bytes
) -> tuple[int, int, int, int, int] | None:
    """Return a quicklist's node count, element count, fill, compress depth and uncompressed size.

    Return None if the value is not a quicklist. O(nodes)
    """

def listpack_lines(keyspace: Keyspace, database: int, key: bytes) -> list[str] | None:
    """Describe a listpack, one line per element. Return None for other encodings. O(n)"""

def quicklist_lines(
    keyspace: Keyspace, database: int, key: bytes, full: bool = False
) -> list[str] | None:
    """Describe a quicklist, one line per node, and per element if `full`. O(nodes) or O(n)"""

def table_figures(
    keyspace: Keyspace, database: int, expiring: bool, full: bool
) -> tuple[Figures, Figures]:
    """Return the summed statistics of a database's slot tables, and of their rehashing targets.

    `expiring` selects the tables of keys with a TTL. Elements with the same home bucket count as a
    chain. Chains are counted only if `full`, which is O(n).
    """

def dict_figures(keyspace: Keyspace, database: int, key: bytes, full: bool) -> Figures | None:
    """Return a collection's hash table statistics, or None if it has none. O(buckets) if full."""
