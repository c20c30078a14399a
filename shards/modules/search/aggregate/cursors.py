"""Stores the state of open FT.AGGREGATE cursors.

The first shard holds all cursors, because a client may read a cursor over any connection. A cursor
holds no document ids, because ids are reused and do not survive slot migrations.

While its index does not change, a cursor reads ahead: it keeps the encoded rows of later pages.
These rows are valid while every shard reports the same index version (stamp) as before they were
read.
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
ID_LIMIT = 2**53  # exact in JavaScript
AHEAD_ROWS_MAX = 2048
AHEAD_BYTES_MAX = 512 << 10
AHEAD_FACTOR = 4
"""A cursor reads up to this many rows at once for each that it has returned since a change."""

Mark: TypeAlias = bytes | int
"""Where a cursor continues: after a key, or at a position in the rows that it holds."""
Stamps: TypeAlias = tuple[Any, ...]


class Reader(NamedTuple):
    """The user of a command, and the keys that they may read now."""

    user: int
    permissions: KeyPatterns


class Page(NamedTuple):
    """A cursor's query, position and stored rows, from which the worker builds its next page."""

    query: bytes
    mark: Mark
    rows: int
    stamps: Stamps | None
    """None if the rows cannot change."""
    is_ready: bool
    """Whether it has been read ahead."""
    window: int
    """How many rows to read if the stamps still hold."""
    length: int
    blocks: Sequence[bytes]
    """The blocks that overlap the window."""


@dataclass(slots=True)
class Batch:
    """Consecutive rows of a cursor, encoded as RESP. The client has received the first `taken`."""

    resp: int
    total: int
    text: bytes
    offsets: Sequence[int]
    """The bounds of the rows, of which the first is the start of `text`."""
    marks: Sequence[Mark]
    """The mark after each row."""
    end: Mark | None
    """The mark after the batch. None if no rows follow."""
    taken: int = 0

    def has_page(self, count: int, resp: int) -> bool:
        return resp == self.resp and (self.end is None or self.taken + count <= len(self.marks))

    def take(self, count: int, cursor_id: int) -> tuple[bytes, Mark | None]:
        """Consume up to `count` rows. Return their RESP reply, and the new cursor position.

        The position is None if the cursor is exhausted. O(size of the reply)
        """
        start = self.taken
        stop = self.taken = min(start + count, len(self.marks))
        mark = self.end if stop == len(self.marks) else self.marks[stop - 1]
        head, tail = frame(self.resp, stop - start, self.total)
        cursor_id = 0 if mark is None else cursor_id
        return b"*2\r\n%b%b%b:%d\r\n" % (head, self._text(start, stop), tail, cursor_id), mark

    def rest(self) -> tuple[Any, ...] | None:
        """Return the constructor arguments of a new Batch that holds only the unread rows.

        It is cut to AHEAD_BYTES_MAX. Return None if no row is left, or none fits.
        """
        start, offsets = self.taken, self.offsets
        stop = bisect_right(offsets, offsets[start] + AHEAD_BYTES_MAX) - 1
        while size(self.marks[start:stop]) > AHEAD_BYTES_MAX:  # long keys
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
    """An open cursor, which either reruns its query for each page or stores its rows.

    If `mark` is a key, the query resumes after it. Otherwise `mark` is a position among the
    `length` rows packed in `blocks`.
    """

    owner: Reader
    query: bytes
    count: int
    idle_ms: int
    is_grouped: bool
    mark: Mark
    length: int
    blocks: list[bytes]
    size: int = 0  # without `ahead`
    used_ms: int = 0
    stamps: Stamps = ()
    streak: int = 0  # rows returned under these stamps
    row_bytes: int = 1  # on the last page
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
        """Return the Page that the worker needs to build the next reply, without advancing.

        O(rows to be read, including those read ahead)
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

        `stamps` holds the shards' current version stamps, which show whether the rows are stale.
        """
        if self.ahead is None or not self.ahead.has_page(self.count, resp):
            return None
        return self.ahead if self.is_grouped or stamps == self.stamps else None

    def keep_ahead(self, batch: Batch | None) -> None:
        self.ahead = batch
        self.ahead_bytes = len(batch.text) + size(batch.marks) if batch else 0

    def advance(self, mark: Mark, rows: int) -> None:
        """Move the cursor to `mark` after it has returned `rows` rows.

        Free the stored blocks that it has passed. O(size of the page)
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
        """Bytes in use. O(cursors)"""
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
        """Free the rows that were read ahead. O(cursors)"""
        for cursor in self._open.values():
            cursor.keep_ahead(None)

    def find(self, cursor_id: int, reader: Reader, *, is_reading: bool = False) -> Cursor | None:
        """Return the cursor with this ID, or None if it is gone or `reader` may not use it. O(1)

        `is_reading` skips the idle timeout, for a read that is already in progress. A reader needs
        the key permissions that the cursor was opened with. Its owner may use it with others too,
        unless the rows are groups, which cannot be checked against permissions again.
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
    """Return monotonic ms. The request's frozen clock would count a query's run time as idle."""
    return time.monotonic_ns() // 1_000_000
