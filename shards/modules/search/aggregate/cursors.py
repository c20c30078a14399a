"""Stores the open FT.AGGREGATE cursors.

All cursors live on the first shard, so that a client can read one over any connection. A cursor
refers to documents by key, because document IDs are reused and do not survive slot migrations.

While its index is not changing, a cursor prefetches the rows of later pages. It also saves the
index's version on each shard (its "stamps"). The prefetched rows are used only if those versions
are still the same.
"""

from __future__ import annotations

import secrets
import time
from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from shards.modules.search.aggregate.merge import frame
from shards.modules.search.arrays.columns import size
from shards.modules.search.index.acl import KeyPatterns
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query import limits

BLOCK_ROWS = 256
ID_LIMIT = 2**53  # smaller IDs are exact as JavaScript numbers
AHEAD_ROWS_MAX = 2048
AHEAD_BYTES_MAX = 512 << 10
AHEAD_FACTOR = 4
"""A prefetch reads at most this multiple of the rows returned since the index last changed."""

type Mark = bytes | int
"""A cursor's position: the key to resume after, or an offset into the cursor's stored rows."""
type Stamps = tuple[Any, ...]


class Reader(NamedTuple):
    """The ACL user who opens or reads a cursor, and the keys that this user may currently read."""

    user: int
    permissions: KeyPatterns


class Page(NamedTuple):
    """What a worker needs to know about an FT.AGGREGATE cursor to build its next page."""

    query: bytes
    mark: Mark
    """Where the page starts: after this key, or at this offset in the cursor's stored rows."""
    rows: int
    """The page size."""
    stamps: Stamps | None
    """The shards' index versions at the last read. None for GROUPBY rows, which cannot change."""
    is_ready: bool
    """Whether the cursor has already prefetched this page."""
    window: int
    """How many rows to fetch, including those read ahead, if the index has not changed."""
    length: int
    """The number of rows that the cursor has stored, or 0 if it reruns its query instead."""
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
        """Consume up to `count` rows. Return (the FT.CURSOR READ reply, the cursor's new position).

        The position is None after the cursor's last row. O(size of the reply)
        """
        start = self.taken
        stop = self.taken = min(start + count, len(self.marks))
        mark = self.end if stop == len(self.marks) else self.marks[stop - 1]
        head, tail = frame(self.resp, stop - start, self.total)
        cursor_id = 0 if mark is None else cursor_id
        return b"*2\r\n%b%b%b:%d\r\n" % (head, self._text(start, stop), tail, cursor_id), mark

    def rest(self) -> tuple[Any, ...] | None:
        """Return the unread rows, as the arguments for a new `Batch`.

        Only the rows that fit in AHEAD_BYTES_MAX are included. Return None if that leaves no rows.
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
    """An open FT.AGGREGATE cursor.

    There are two kinds. One stores all its result rows when it is opened. The other returns
    documents in key order, and reruns its query to continue after the last key that it returned.
    """

    owner: Reader
    query: bytes
    count: int  # the page size
    idle_ms: int
    is_grouped: bool
    mark: Mark  # the offset of the next stored row, or else the last key returned
    length: int  # the number of stored rows
    blocks: list[bytes]  # the stored rows, serialized in blocks of BLOCK_ROWS
    size: int = 0  # in bytes, not counting `ahead`
    used_ms: int = 0
    stamps: Stamps = ()
    streak: int = 0  # rows returned since `stamps` last changed
    row_bytes: int = 1  # average size of the rows last fetched
    ahead: Batch | None = None  # the prefetched rows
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
        """Return the prefetched rows if they can serve as the next page, or else None.

        They must fill a page, be encoded in RESP version `resp`, and be up to date. `stamps` holds
        the index's current version on each shard.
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

        Pass `is_reading` in the middle of a read, to ignore the cursor's idle timeout.
        """
        cursor = self._open.get(cursor_id)
        if cursor is None or (not is_reading and _now_ms() - cursor.used_ms > cursor.idle_ms):
            return None
        if reader.permissions == cursor.owner.permissions:
            return cursor
        # With other key permissions, only the user who opened the cursor may use it. GROUPBY rows
        # cannot be filtered by key, so they are refused even to that user.
        return cursor if reader.user == cursor.owner.user and not cursor.is_grouped else None

    def delete(self, cursor_id: int) -> None:
        """Delete a cursor. O(1)"""
        del self._open[cursor_id]


def _now_ms() -> int:
    """Return the monotonic clock in milliseconds.

    The request's cached time is not used, because a query's run time would then count as idle time.
    """
    return time.monotonic_ns() // 1_000_000
