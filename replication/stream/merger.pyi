from collections.abc import Callable
from typing import final

from protocol.table import NativeTable
from replication.stream.ring import Ring

class StreamBroken(Exception): ...

@final
class Merger:
    """Merges the writes in the shards' ring buffers into one replication stream.

    Each write has a stamp, which is its position in the order that all shards share.
    """

    def __init__(self, table: NativeTable, queue_bytes_max: int = ...) -> None: ...
    def add(self, ring: Ring) -> None:
        """Add a shard's ring buffer, which is then read until it is closed and empty."""

    keeps_cursors: bool  # wait for all parts of a bundle, so that `cursors` has a result
    shards_are_alive: Callable[[], bool]  # if not, nothing passes an incomplete transaction
    def merge(self, limit: int, defers: bool = False, split_at: int = ...) -> bytes:
        """Return the next commands with stamps up to `limit`. O(bytes). Raises StreamBroken.

        Merging stops at a cross-shard transaction that still lacks some shard's writes. With
        `defers`, it skips that transaction instead, and emits it once it is complete. A long queue
        takes several calls; see `merged`. While a ring has a gap, the commands are held back,
        unless everything up to the stamp `split_at` has been merged.
        """

    def cursors(self) -> tuple[dict[int, int], dict[int, tuple[int, bool]]] | None:
        """Return the state for `rewind`, or None while a transaction is deferred. O(rings)

        The first dict maps each ring's ID to the number of its bytes that have been merged. The
        second has the cross-shard transactions with records both before and after those positions.
        It maps each one's number to (records before the positions, whether it has been emitted).
        """

    def rewind(self, rings: dict[int, int], split: dict[int, tuple[int, bool]]) -> None:
        """Resume from the `cursors` of an earlier merger of the same ring buffers.

        Call this before the first `merge`.
        """

    def reselect(self) -> None:
        """Put a SELECT before the next command."""

    @property
    def merged(self) -> int:
        """The stamp up to which the last `merge` emitted or deferred every published write."""

    @property
    def queued_bytes(self) -> int:
        """What the last `merge` left queued, except each ring's largest record."""

    @property
    def emitted_bytes(self) -> int:
        """The total length of what `merge` has returned."""

    @property
    def gaps(self) -> int:
        """The number of rings whose shard has parked a write that others may have overtaken."""

    @property
    def bridges(self) -> int:
        """How often `gaps` has risen from 0."""

    @property
    def blocked_on(self) -> int:
        """The number of the incomplete transaction that stopped the last merge, or 0."""

    @property
    def idle(self) -> bool:
        """Whether the last `merge` read nothing, took no transaction and left nothing queued."""

    def check(self) -> None: ...
