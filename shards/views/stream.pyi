"""The stream API for Python handlers."""

from typing import final

from protocol.reply import Reply
from shards.lane.context import Context
from shards.views.view import View

type StreamId = tuple[int, int]  # two 64-bit integers

LOWEST: StreamId
HIGHEST: StreamId

BAD_ID: bytes

def read_id(argument: bytes) -> StreamId | None:
    """Parse `ms-sequence` or `ms` as a stream ID. Return None if it is invalid."""

def strict_id(argument: bytes) -> StreamId:
    """Parse `ms-sequence` or `ms` as a stream ID. Raises CommandError if it is invalid."""

@final
class StreamView(View):
    """A view of a stream. Methods raise KeyError for an unknown group or consumer."""

    @staticmethod
    def open(
        ctx: Context, key: bytes, *, write: bool = False, create: bool = False
    ) -> StreamView | None:
        """Open the stream at a key, or return None if it is missing. Raises WRONGTYPE. O(1).

        A read counts as a hit or a miss. With `create`, a missing key becomes an empty stream.
        """

    # Stream metadata. O(1)
    @property
    def length(self) -> int: ...
    @property
    def first_id(self) -> StreamId: ...
    @property
    def last_id(self) -> StreamId: ...
    @property
    def max_deleted_id(self) -> StreamId: ...
    @property
    def entries_added(self) -> int: ...
    def set_ids(
        self,
        last_id: StreamId,
        entries_added: int | None = None,
        max_deleted_id: StreamId | None = None,
    ) -> None: ...

    # Entries. O(log n), plus the entries involved
    def top(self) -> StreamId | None: ...  # the ID of the last entry
    def has(self, id: StreamId) -> bool: ...
    def node_ids_after(self, id: StreamId) -> list[StreamId]: ...  # up to the end of one node
    def delete(self, ids: list[StreamId]) -> int: ...
    def check(self) -> None: ...
    def reply_range(
        self, reply: Reply, low: StreamId, high: StreamId, count: int = 0, *, reverse: bool = False
    ) -> int:
        """Write the entries low..high, at most `count` unless it is 0. Return their number."""

    def reply_one(
        self, reply: Reply, low: StreamId = ..., high: StreamId = ..., *, reverse: bool = False
    ) -> bool:
        """Write the first entry in low..high to `reply`, or the last one if `reverse`.

        Return False, and write nothing, if the range is empty.
        """

    # Groups. O(log n), except for listings. An unknown entries_read is -1 or None.
    # `groups` leaves out the reserved group of shards/types/producers.
    def has_group(self, name: bytes) -> bool: ...
    def group_position(self, name: bytes) -> tuple[StreamId, int]: ...  # last_id, entries_read
    def groups(self) -> list[tuple[bytes, int, int, StreamId, int | None, int | None]]:
        """List (name, consumers, pending, last_id, entries_read, lag), sorted by name. O(n)."""

    def add_group(self, name: bytes, last_id: StreamId, entries_read: int = -1) -> bool: ...
    def set_group(self, name: bytes, last_id: StreamId, entries_read: int) -> None: ...
    def remove_group(self, name: bytes) -> bool: ...

    # Consumers
    def consumers(self, group: bytes) -> list[tuple[bytes, int, int, int]]:
        """List (name, pending, seen_ms, active_ms or -1), sorted by name. O(n)."""

    def add_consumer(self, group: bytes, name: bytes, now_ms: int) -> bool: ...
    def remove_consumer(self, group: bytes, name: bytes) -> int | None:
        """Delete a consumer. Return its pending count, or None if it is unknown. O(pending)."""

    # Pending entries. O(log n) each
    def pending_range(
        self,
        group: bytes,
        consumer: bytes | None = None,
        low: StreamId = ...,
        high: StreamId = ...,
        count: int = 0,
        idle_since_ms: int = ...,
    ) -> list[tuple[StreamId, bytes, int, int]]:
        """List the pending entries in low..high of a group, or of one of its consumers.

        Each is (id, consumer, delivered_ms, deliveries). Entries last delivered after
        `idle_since_ms` are left out. At most `count` are returned, unless it is 0.
        """

    def pending_at(self, group: bytes, id: StreamId) -> tuple[bytes, int, int] | None: ...
    def acknowledge(self, group: bytes, ids: list[StreamId]) -> int: ...
