from array import array
from collections.abc import Iterator

from shards.keyspace.keyspace import Keyspace

def measure_slot(
    keyspace: Keyspace, slot: int, streams: bool = True, pieces: bool = False
) -> Iterator[tuple[int, int, int, int, int, int]]:
    """Scan a slot that is not hidden, and yield a SlotSize's fields for each batch of keys.

    Without `streams`, a JSON document counts as a value that is copied whole. With `pieces`,
    large collections are searched for their largest piece, which an average would hide. The
    keyspace may change between batches, with the guarantees of SCAN. O(keys + elements searched)
    """

def add_key_counts(keyspace: Keyspace, number: int, counts: array[int]) -> None:
    """Add each slot's key count in database `number` to `counts`, hidden keys too. O(slots)"""
