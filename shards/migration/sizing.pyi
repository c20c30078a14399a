from collections.abc import Iterator

from shards.keyspace.keyspace import Keyspace

def measure_slot(keyspace: Keyspace, slot: int) -> Iterator[tuple[int, int]]:
    """For each few keys of a visible slot: their bytes, and the most that is copied in one step.

    That is a module's whole value, or a collection's average element. The keyspace may change
    between two items, with the guarantees of SCAN. O(keys)
    """
