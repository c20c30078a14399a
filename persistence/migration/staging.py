"""Logs a large value to the AOF piece by piece, while it arrives from another shard.

The value belongs to a cross-shard transaction that may still roll back, so it cannot be logged
under its real key yet:

1. Each piece is logged under a temporary name, the "staging key".
2. On commit, only a RENAME from the staging key to the real key has to be logged.
3. When the transaction ends or rolls back, a DEL of the staging key is logged.

A staging key never spans two AOF files. If a crash leaves one behind, replay deletes it at the end
of its file.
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
GROWTH_MAX: Final = 4
"""How many times larger a piece is assumed to be in the AOF. Preallocated space covers any more."""


class StagingKey:
    def __init__(self, ctx: Context) -> None:
        self.name = STAGING_PREFIX + os.urandom(8).hex().encode()
        self._database = ctx.database
        self._file = ctx.settings.aof_file

    def is_in_aof(self, ctx: Context) -> bool:
        """Whether the shard is still appending to the AOF file that this temporary key is in.

        After a switch to a new file, as in a rewrite, the data logged under the key is useless.
        """
        return ctx.settings.aof_file is self._file

    def delete(self, ctx: Context) -> None:
        if self.is_in_aof(ctx):
            with ctx.effects.only(TO_AOF):
                ctx.propagate([b"DEL", self.name], self._database)


class StagedParcel:
    """Receives a value in pieces from another shard, and logs each piece to the AOF.

    The target database must not be flushed or swapped until the value's transaction commits.
    """

    def __init__(self, ctx: Context) -> None:
        self.is_logged = False  # set by `put`: the staging key has the whole value
        self._key = StagingKey(ctx)
        ctx.transaction.staging_keys.append(self._key)
        with ctx.effects.only(TO_AOF):
            self._parcel = Parcel(PieceLog(ctx.keyspace, ctx.database, self._key.name))

    def add(self, ctx: Context, piece: bytes) -> None:
        self._check_file(ctx)
        reserve = ctx.settings.reserve_aof
        if reserve is not None and reserve(len(piece) * GROWTH_MAX):
            self._parcel.log = None  # stop staging; SHARDIS.RESERVE will reserve the full size
        with ctx.effects.only(TO_AOF):
            self._parcel.add(ctx, piece)

    def is_staged(self, ctx: Context) -> bool:
        """Return whether the current AOF file has all of the value that has arrived so far.

        Logging of the value stops if the AOF switches to a new file, or if disk space cannot be
        reserved.
        """
        self._check_file(ctx)
        return self._parcel.is_logged

    def put(self, ctx: Context, key: bytes) -> None:
        self._check_file(ctx)
        self.is_logged = self._parcel.is_logged
        with ctx.effects.only(TO_AOF):
            self._parcel.put(ctx, key)
            if self.is_logged:
                ctx.propagate([b"RENAME", self._key.name, key])

    def _check_file(self, ctx: Context) -> None:
        if not self._key.is_in_aof(ctx):
            self._parcel.log = None
