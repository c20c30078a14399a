"""Searches a group's consumers and pending entries, where Python would be too slow."""

from shards.keyspace.keyspace import Keyspace
from shards.views.stream import StreamId, StreamView

def names_from(view: StreamView, group: bytes, prefix: bytes, count: int) -> list[bytes]:
    """Return the first `count` consumer names that start with `prefix`. O(log n + count)"""

def lowest_suffix(view: StreamView, group: bytes, prefix: bytes, size: int) -> tuple[int, bytes]:
    """Return the number of consumer names that start with `prefix`, and one of those names.

    That name is the one whose last `size` bytes sort lowest, or b"" if there is none. Names shorter
    than `size` are ignored. O(matching names)
    """

def sample_names(view: StreamView, group: bytes, seed: int, count: int) -> list[bytes]:
    """Return up to `count` adjacent consumer names, from a position chosen by `seed`. O(count)"""

def idlest(
    view: StreamView, group: bytes, latest_ms: int, count: int
) -> list[tuple[int, StreamId, int]]:
    """Return the `count` idlest pending entries last delivered at or before `latest_ms`.

    Each is (delivered_ms, id, deliveries), and the idlest comes first. A `count` of 0 returns them
    all. Deleted entries are left out. O(pending * log count)
    """

def has_idle(
    keyspace: Keyspace, database: int, key: bytes, group: bytes, latest_ms: int
) -> tuple[bool, int]:
    """Return whether `idlest` would find an entry, and the number of pending entries examined.

    The key lookup has no side effects.
    """
