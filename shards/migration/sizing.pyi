from collections.abc import Iterator

from shards.keyspace.keyspace import Keyspace

def measure_slot(keyspace: Keyspace, slot: int) -> Iterator[tuple[int, int]]:
    """Scan a slot that is not hidden, and yield two sizes in bytes for each batch of keys.

    The first is the batch's total size. The second is its largest unit that cannot be split for
    transfer: a module's whole value, or a collection's average element. The keyspace may change
    between batches, with the guarantees of SCAN. O(keys)
    """
