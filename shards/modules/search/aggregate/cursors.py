"""The unread rows of FT.AGGREGATE WITHCURSOR.

A client may read a cursor through any worker, so the merge hands the rows to one shard.
"""

from __future__ import annotations

import io
import secrets
import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any

import msgpack

from protocol.reply import Reply
from shards.modules.search.aggregate.merge import Result, write_result
from shards.modules.search.aggregate.plan import CursorOptions
from shards.modules.search.query import limits

CURSORS_MAX = 128
"""Of one index. Their rows together may take `limits.RESULT_BYTES_MAX`."""
ID_LIMIT = 2**53  # exact in JavaScript


def write_page(reply: Reply, page: Result, cursor_id: int) -> None:
    """Write some rows, and the cursor for the next ones or 0."""
    reply.array(2)
    write_result(reply, page)
    reply.integer(cursor_id)


def split(reply: Reply, result: Result, options: CursorOptions) -> bytes | None:
    """Write the first page, and return the argument for `Cursors.open` if there are more."""
    first, rest = result.rows[: options.count], result.rows[options.count :]
    cursor_id = 1 + secrets.randbelow(ID_LIMIT - 1) if rest else 0
    write_page(reply, Result(result.total, first), cursor_id)
    header = cursor_id, options.count, options.idle_ms, result.total, len(rest)
    return b"".join(map(msgpack.Packer().pack, [header, *rest])) if rest else None


@dataclass
class _Cursor:
    count: int
    idle_ms: int
    total: int
    remaining: int
    rows: Iterator[Any]
    size: int
    permissions: object
    used_ms: int


class Cursors:
    """The cursors of one index. A user needs the key permissions that a cursor was opened with."""

    def __init__(self) -> None:
        self._open: dict[int, _Cursor] = {}

    def memory(self) -> int:
        """Bytes in use. O(cursors)"""
        return sum(cursor.size for cursor in self._open.values())

    def expire(self) -> None:
        """Delete the cursors that have been idle for too long. O(cursors)"""
        now_ms = _now_ms()
        self._open = {i: c for i, c in self._open.items() if now_ms - c.used_ms <= c.idle_ms}

    def open(self, packed: bytes, permissions: object) -> None:
        """Keep what `split` returned. Raises CommandError."""
        self.expire()
        if len(self._open) >= CURSORS_MAX:
            raise limits.exceeded("open cursors of an index", CURSORS_MAX)
        if self.memory() + len(packed) > limits.RESULT_BYTES_MAX:
            raise limits.exceeded("bytes in the cursors of an index", limits.RESULT_BYTES_MAX)
        rows = msgpack.Unpacker(io.BytesIO(packed), max_buffer_size=limits.RESULT_BYTES_MAX)
        cursor_id, count, idle_ms, total, remaining = next(rows)
        self._open[cursor_id] = _Cursor(
            count, idle_ms, total, remaining, rows, len(packed), permissions, _now_ms()
        )

    def has(self, cursor_id: int, permissions: object) -> bool:
        """Whether this user can read or delete the cursor. O(cursors)"""
        self.expire()
        return cursor_id in self._open and self._open[cursor_id].permissions == permissions

    def read(self, reply: Reply, cursor_id: int, count: int) -> None:
        """Write the next page. A `count` of 0 keeps the cursor's. O(count)"""
        cursor = self._open[cursor_id]
        cursor.count, cursor.used_ms = count or cursor.count, _now_ms()
        rows = list(islice(cursor.rows, min(cursor.count, cursor.remaining)))
        cursor.remaining -= len(rows)
        if not cursor.remaining:
            self.delete(cursor_id)
        write_page(reply, Result(cursor.total, rows), cursor_id if cursor.remaining else 0)

    def delete(self, cursor_id: int) -> None:
        """O(1)"""
        del self._open[cursor_id]


def _now_ms() -> int:
    """Not the request's frozen clock, which would count a query's duration as idle time."""
    return time.monotonic_ns() // 1_000_000
