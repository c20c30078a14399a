"""Stores the state of open FT.AGGREGATE cursors.

The first shard holds all cursors, because a client may read a cursor over any connection. A cursor
holds no document ids, because ids are reused and do not survive slot migrations.

While its index does not change, a cursor reads ahead: it prefetches the encoded rows of later
pages. These rows stay valid as long as every shard reports the same index version ("stamp") as it
did before the prefetch.
"""

from __future__ import annotations

import secrets
import time
from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeAlias

from protocol.search_settings import SEARCH
from shards.modules.search.aggregate.merge import frame
from shards.modules.search.arrays.columns import size
from shards.modules.search.index.acl import KeyPatterns
from shards.modules.search.query import limits

BLOCK_ROWS = 256
ID_LIMIT = 2**53  # smaller IDs are exact as JavaScript numbers
AHEAD_ROWS_MAX = 2048
AHEAD_BYTES_MAX = 512 << 10
AHEAD_FACTOR = 4
"""A prefetch reads at most this multiple of the rows returned since the index last changed."""

Mark: TypeAlias = bytes | int
"""A cursor's position: the key to resume after, or an offset into the cursor's stored rows."""
Stamps: TypeAlias = tuple[Any, ...]


class Reader(NamedTuple):
    """The ACL user who opens or reads a cursor, and the keys that this user may currently read."""

    user: int
    permissions: KeyPatterns


class Page(NamedTuple):
    """The state of an FT.AGGREGATE cursor, from which a worker builds the next page of results.

    `query` is the cursor's query, and `rows` is the page size. Some cursors store their result
    rows, and `length` is the number stored. `mark` is where the page starts: either a key name to
    continue after, or an offset into the stored rows.
    """

    query: bytes
    mark: Mark
    rows: int
    stamps: Stamps | None
    """The shards' index versions at the last read. None for GROUPBY rows, which cannot change."""
    is_ready: bool
    """Whether the cursor has already prefetched this page."""
    window: int
    """How many rows to fetch, including those read ahead, if the index has not changed."""
    length: int
    blocks: Sequence[bytes]
    """The blocks of stored rows that contain the next `window` rows."""


@dataclass(slots=True)
class Batch:
    """Consecutive rows of a cursor, encoded as RESP in `text`.

    The first `taken` rows have been sent to the client. `total` is the result count that each reply
    reports.
    """

    resp: int
    total: int
    text: bytes
    offsets: Sequence[int]
    """The byte offsets of the row boundaries. Subtract `offsets[0]` to index into `text`."""
    marks: Sequence[Mark]
    """The cursor's position after each row."""
    end: Mark | None
    """The cursor's position after the whole batch, or None if no rows follow."""
    taken: int = 0

    def has_page(self, count: int, resp: int) -> bool:
        return resp == self.resp and (self.end is None or self.taken + count <= len(self.marks))

    def take(self, count: int, cursor_id: int) -> tuple[bytes, Mark | None]:
        """Consume up to `count` rows, and return (RESP reply, new cursor position).

        The reply holds the rows and `cursor_id`. If the cursor is exhausted, the ID in the reply is
        0 and the position is None. O(size of the reply)
        """
        start = self.taken
        stop = self.taken = min(start + count, len(self.marks))
        mark = self.end if stop == len(self.marks) else self.marks[stop - 1]
        head, tail = frame(self.resp, stop - start, self.total)
        cursor_id = 0 if mark is None else cursor_id
        return b"*2\r\n%b%b%b:%d\r\n" % (head, self._text(start, stop), tail, cursor_id), mark

    def rest(self) -> tuple[Any, ...] | None:
        """Return constructor arguments for a new `Batch` with the rows that are still unread.

        The new batch holds at most AHEAD_BYTES_MAX. Rows that do not fit are dropped, and are
        fetched again when the client reaches them. Return None if no row is left, or none fits.
        """
        start, offsets = self.taken, self.offsets
        stop = bisect_right(offsets, offsets[start] + AHEAD_BYTES_MAX) - 1
        while size(self.marks[start:stop]) > AHEAD_BYTES_MAX:  # the marks may be long keys
            stop = (start + stop) // 2
        if stop == start:
            return None
        end = self.end if stop == len(self.marks) else self.marks[stop - 1]
        text, marks = self._text(start, stop), self.marks[start:stop]
        return self.resp, self.total, text, offsets[start : stop + 1], marks, end

    def _text(self, start: int, stop: int) -> bytes:
        offsets = self.offsets
        return self.text[offsets[start] - offsets[0] : offsets[stop] - offsets[0]]


@dataclass(slots=True)
class Cursor:
    """An open FT.AGGREGATE cursor. It either reruns its query for each page, or stores its rows.

    For a cursor that reruns its query, `mark` is the key after which the next page starts. For a
    cursor that stores its rows, `mark` is the index of the next row, `length` is the number of
    rows, and `blocks` holds them serialized. `count` is the page size, and `ahead` holds prefetched
    rows.
    """

    owner: Reader
    query: bytes
    count: int
    idle_ms: int
    is_grouped: bool
    mark: Mark
    length: int
    blocks: list[bytes]
    size: int = 0  # in bytes, not counting `ahead`
    used_ms: int = 0
    stamps: Stamps = ()
    streak: int = 0  # rows returned since `stamps` last changed
    row_bytes: int = 1  # average size of the rows last fetched
    ahead: Batch | None = None
    ahead_bytes: int = 0

    def __post_init__(self) -> None:
        self.blocks = list(self.blocks)
        self.size = len(self.query) + sum(map(len, self.blocks))
        self.used_ms = _now_ms()

    def begin_read(self, count: int) -> None:
        """Mark the cursor as used, and set its page size to `count` unless that is 0."""
        self.count, self.used_ms = min(count or self.count, limits.RESULTS_MAX), _now_ms()

    def page(self, resp: int) -> Page:
        """Return the cursor state that a worker needs to build the next page of results.

        The cursor does not advance. `resp` is the client's RESP version. O(rows to be read,
        including those to prefetch)
        """
        count, mark, blocks = self.count, self.mark, []
        is_ready = self.ahead is not None and self.ahead.has_page(count, resp)
        rows = min(AHEAD_FACTOR * self.streak, AHEAD_ROWS_MAX, AHEAD_BYTES_MAX // self.row_bytes)
        window = count if is_ready else max(rows // count, 1) * count
        if isinstance(mark, int):
            blocks = self.blocks[mark // BLOCK_ROWS : (mark + window - 1) // BLOCK_ROWS + 1]
        stamps = None if self.is_grouped else self.stamps
        return Page(self.query, mark, count, stamps, is_ready, window, self.length, blocks)

    def valid_ahead(self, resp: int, stamps: Stamps) -> Batch | None:
        """Return the prefetched rows, or None if they are stale or do not cover the next page.

        `resp` is the client's RESP version. `stamps` holds each shard's current index version,
        which shows whether the index has changed since the prefetch.
        """
        if self.ahead is None or not self.ahead.has_page(self.count, resp):
            return None
        return self.ahead if self.is_grouped or stamps == self.stamps else None

    def keep_ahead(self, batch: Batch | None) -> None:
        self.ahead = batch
        self.ahead_bytes = len(batch.text) + size(batch.marks) if batch else 0

    def advance(self, mark: Mark, rows: int) -> None:
        """Record that `rows` rows were returned, and move the cursor to the position `mark`.

        If the cursor stores its rows, free the blocks of rows that it has passed. O(page size)
        """
        if isinstance(mark, int) and isinstance(self.mark, int):
            done = slice(self.mark // BLOCK_ROWS, mark // BLOCK_ROWS)
            self.size -= sum(map(len, self.blocks[done]))
            self.blocks[done] = [b""] * len(self.blocks[done])
        self.mark = mark
        self.streak += rows


class Cursors:
    """The cursors of one index."""

    def __init__(self) -> None:
        self._open: dict[int, Cursor] = {}

    def memory(self) -> int:
        """Return the bytes used by all cursors, including prefetched rows. O(cursors)"""
        return sum(cursor.size + cursor.ahead_bytes for cursor in self._open.values())

    def expire(self) -> None:
        """Delete the cursors that have been idle for too long. O(cursors)"""
        now_ms = _now_ms()
        self._open = {i: c for i, c in self._open.items() if now_ms - c.used_ms <= c.idle_ms}

    def open(self, cursor: Cursor) -> int:
        """Add a cursor, and return its id. Raises CommandError. O(cursors)"""
        self.expire()
        if len(self._open) >= SEARCH.index_cursor_limit:
            raise limits.exceeded("open cursors of an index", SEARCH.index_cursor_limit)
        if sum(one.size for one in self._open.values()) + cursor.size > limits.RESULT_BYTES_MAX:
            raise limits.exceeded("bytes in the cursors of an index", limits.RESULT_BYTES_MAX)
        cursor_id = 1 + secrets.randbelow(ID_LIMIT - 1)
        self._open[cursor_id] = cursor
        return cursor_id

    def drop_ahead(self) -> None:
        """Free the rows that the open cursors have prefetched for their next pages. O(cursors)"""
        for cursor in self._open.values():
            cursor.keep_ahead(None)

    def find(self, cursor_id: int, reader: Reader, *, is_reading: bool = False) -> Cursor | None:
        """Return the cursor with this ID, or None if it is gone or `reader` may not use it. O(1)

        With `is_reading`, the cursor's idle timeout is ignored, because a read is already in
        progress.

        The reader needs the same key permissions that the cursor was opened with. The user who
        opened it is exempt from that rule. That exemption does not cover GROUPBY results, because
        they cannot be filtered by key.
        """
        cursor = self._open.get(cursor_id)
        if cursor is None or (not is_reading and _now_ms() - cursor.used_ms > cursor.idle_ms):
            return None
        if reader.permissions == cursor.owner.permissions:
            return cursor
        return cursor if reader.user == cursor.owner.user and not cursor.is_grouped else None

    def delete(self, cursor_id: int) -> None:
        """Delete a cursor. O(1)"""
        del self._open[cursor_id]


def _now_ms() -> int:
    """Return the monotonic clock in milliseconds.

    The request's cached time is not used, because a query's run time would then count as idle time.
    """
    return time.monotonic_ns() // 1_000_000
