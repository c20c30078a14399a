"""Writes a large value to the AOF while it arrives, so that its commit only has to log a RENAME.

The pieces build a *staging key*, which exists only in one incr file. If no commit follows, replay
deletes it at the end of that file.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from persistence.migration.parcel import Parcel
from persistence.migration.piece_log import PieceLog
from shards.lane.effects import TO_AOF

if TYPE_CHECKING:
    from shards.lane.context import Context

STAGING_PREFIX: Final = b"\0shardis-staging:"


class StagedParcel:
    """A Parcel whose database is neither flushed nor swapped before the commit."""

    def __init__(self, ctx: Context) -> None:
        self.name = STAGING_PREFIX + os.urandom(8).hex().encode()
        self.is_logged = False  # set by `put`: the staging key has the whole value
        self._file = ctx.settings.aof_file
        with ctx.effects.only(TO_AOF):
            self._parcel = Parcel(PieceLog(ctx.keyspace, ctx.database, self.name))

    def add(self, ctx: Context, piece: bytes) -> None:
        self._check_file(ctx)
        with ctx.effects.only(TO_AOF):
            self._parcel.add(ctx, piece)

    def put(self, ctx: Context, key: bytes) -> None:
        self._check_file(ctx)
        self.is_logged = self._parcel.is_logged
        with ctx.effects.only(TO_AOF):
            self._parcel.put(ctx, key)
            if self.is_logged:
                ctx.propagate([b"RENAME", self.name, key])

    def _check_file(self, ctx: Context) -> None:
        if ctx.settings.aof_file is not self._file:  # a rewrite drops the pieces so far
            self._parcel.log = None
