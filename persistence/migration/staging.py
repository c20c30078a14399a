"""Logs a large value to the AOF piece by piece, while it arrives from another shard.

The value is part of a cross-shard transaction. Its pieces are logged under a temporary *staging
key*, so committing the transaction only has to log a RENAME to the real key. A DEL of the staging
key is logged when the transaction rolls back or ends.

A staging key exists in only one incr file. If a crash leaves one behind, replay deletes it at the
end of that file.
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
        """Return whether the AOF is still writing to the incr file in which this key was created.

        A large value is written to the AOF in pieces, under this temporary key. All pieces must be
        in the same file. So if the AOF switches files, as in a rewrite, the pieces written so far
        are useless.
        """
        return ctx.settings.aof_file is self._file

    def delete(self, ctx: Context) -> None:
        if self.is_in_aof(ctx):
            with ctx.effects.only(TO_AOF):
                ctx.propagate([b"DEL", self.name], self._database)


class StagedParcel:
    """A value that arrives in pieces from another shard, as part of a transaction.

    Each piece is logged to the AOF on arrival. Until the transaction commits, the database that
    receives the value must not be flushed or swapped.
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
