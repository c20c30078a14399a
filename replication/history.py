"""Tracks the replication IDs, offset and backlog, which together are called the history.

Normally the offset counts every change to the dataset, so replicas can resume from it. If a change
is missed, as when a shard crashes, the history ends: the backlog is dropped and the ID changes.
Until a new history begins, the ID and offset must not be saved or offered to another server.

The new history starts at a higher offset than the old one ever reached. That is because Sentinel
and the cluster bus compare offsets but ignore IDs. A replica still on the old history could
otherwise look caught up, or outrank one that has resynced.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Callable
from typing import Final, NamedTuple

from replication.backlog import Backlog

NO_ID: Final = "0" * 40
HEARTBEAT: Final = b"\x06"
"""Input for a replica that sends receipts (see acks.py), while the offset must not move.

It is sent only at an acknowledged offset, so never inside a command, and is no part of the stream.
"""


class Position(NamedTuple):
    """A replication ID, offset and selected database, as stored in an RDB file's aux fields."""

    replid: str
    offset: int
    database: int


def new_id() -> str:
    return os.urandom(20).hex()


def shared_offset() -> memoryview:
    """Allocate shared memory for one replication offset, a 64-bit integer.

    A forked child can write to it, and the value remains readable if that child crashes.
    """
    return memoryview(mmap.mmap(-1, 8)).cast("q")


class History:
    """The server's replication IDs, offset and backlog.

    The backlog only grows here, so the `on_append` callback must trim it. `next_start` is shared
    memory from `shared_offset`, which tells a replacement process where to start after a crash.
    """

    def __init__(self, next_start: memoryview | None = None) -> None:
        # Kept at `offset + 1`. The router reads it if this process dies.
        self._next_start = shared_offset() if next_start is None else next_start
        self.replid = new_id()
        self.offset = 0
        self.database = -1  # selected in the stream at `offset`; -1: a SELECT comes next
        self.replid2 = NO_ID
        self.second_offset = -1  # the highest PSYNC offset that is valid with replid2
        self.backlog: Backlog | None = None
        self.json_rules = 0  # the primary's JSON compatibility flags (protocol/settings/json_rules)
        self.on_record: Callable[[bytes], None] = lambda data: None  # runs before `on_append`
        self.on_append: Callable[[bytes], None] = lambda data: None
        # Given the length of new data, returns how many of its last bytes the backlog needs.
        self.bytes_needed: Callable[[int], int] = lambda length: length
        # Given the length of data that is sure to follow, trims what it will push out.
        self.make_room: Callable[[int], None] = lambda length: None
        self.on_new_id: Callable[[], None] = lambda: None  # must make the replicas reconnect

    @property
    def resumable(self) -> bool:
        return self.backlog is not None

    @property
    def position(self) -> Position:
        return Position(self.replid, self.offset, max(self.database, 0))

    def append(self, data: bytes) -> None:
        """Add executed commands to the backlog, and advance the replication offset.

        `data` must be whole commands. It is then passed to the callbacks `on_record` and
        `on_append`. Do nothing if there is no backlog.
        """
        if self.backlog is not None:
            self.offset += len(data)
            self._next_start[0] = self.offset + 1
            self.backlog.append(data)
            self.on_record(data)
            self.on_append(data)

    def skip(self, length: int) -> None:
        """Advance the offset past `length` bytes that were executed but not kept.

        This empties the backlog and disconnects the replicas, which would need those bytes.
        """
        if self.backlog is not None:
            self.offset += length
            self.backlog = Backlog(self.offset)
            self.on_new_id()

    def begin(self) -> None:
        """Start a new history at the current offset, with a new ID and an empty backlog."""
        self.change_id()
        self.database = -1
        self.backlog = Backlog(self.offset)
        self._next_start[0] = self.offset + 1

    def adopt(self, replid: str, offset: int, database: int) -> None:
        """Switch to a snapshot's replication ID, offset and selected database, after loading it."""
        self.change_id()
        self.replid, self.offset, self.database = replid, offset, database
        self.backlog = Backlog(offset)
        self._next_start[0] = offset + 1
        self.on_new_id()

    def continue_as(self, replid: str) -> None:
        """Switch to `replid` after this server or its primary has been promoted.

        The old ID becomes `replid2`, and stays valid for partial resyncs up to the current offset.
        """
        if replid != self.replid:
            self.replid2, self.second_offset = self.replid, self.offset + 1
            self.replid = replid
            self.on_new_id()

    def use_json_rules(self, rules: int) -> None:
        """Set the primary's JSON compatibility flags (protocol/settings/json_rules).

        If the flags change, this server's own replicas are made to reconnect, so that they learn
        the new ones.
        """
        if rules != self.json_rules:
            self.json_rules = rules
            self.on_new_id()

    def invalidate(self) -> None:
        """Drop the backlog and change the replication ID, which forces full syncs.

        Call it when the dataset stops matching the offset.
        """
        self.change_id()
        if self.backlog is not None:
            self.offset += 1
        self.backlog = None
        self.on_new_id()

    def change_id(self) -> None:
        """Switch to a new random replication ID, so that partial resyncs with earlier IDs fail."""
        self.replid, self.replid2, self.second_offset = new_id(), NO_ID, -1
