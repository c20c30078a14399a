"""Helpers that propagate a command's effect when replicas cannot run the command itself.

For example, a FLUSHALL that a cluster client sends to one shard's own port flushes only that shard.
A replica would apply it to the whole dataset, so it gets UNLINKs of that shard's keys instead.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from persistence.rdb.dump import as_restore
from persistence.rdb.libraries import pack_libraries
from shards.lane.effects import TO_AOF, TO_REPLICAS

if TYPE_CHECKING:
    from shards.lane.context import Context

UNLINK_KEYS_MAX: Final = 1024
NOT_COPIED_BY_REDIS: Final = frozenset(
    (
        b"vectorset",
        b"MBbloom--",
        b"MBbloomCF",
        b"CMSk-TYPE",
        b"TopK-TYPE",
        b"TDIS-TYPE",
        b"trietype0",
    )
)


def propagate_deletion(ctx: Context, key: bytes, *, lazy: bool) -> None:
    ctx.propagate([b"UNLINK" if lazy else b"DEL", key])


def restore_for_copy(ctx: Context, target: bytes, database: int) -> list[bytes] | None:
    """Return a RESTORE of `target` to replicate instead of the COPY that has just created it.

    This is needed for module types that a Redis replica cannot COPY. Return None if the COPY itself
    can be sent. O(N) for a RESTORE, otherwise O(1).
    """
    if ctx.effects.replicates and ctx.type(target, database, counted=False) in NOT_COPIED_BY_REDIS:
        return as_restore(ctx, target, database)
    return None


def propagate_copy(ctx: Context, args: list[bytes], database: int) -> None:
    if restore := restore_for_copy(ctx, args[2], database):
        with ctx.effects.only(TO_AOF):
            ctx.propagate(args)
        with ctx.effects.only(TO_REPLICAS):
            ctx.propagate(restore, database)


def propagate_flush(ctx: Context, args: list[bytes], databases: Iterable[int]) -> None:
    """Propagate a FLUSHDB or FLUSHALL. Call this before the keys are deleted.

    If the flush affects only this shard (it came through the shard's own port), replicas get
    UNLINKs of this shard's keys instead, which is O(keys). Otherwise O(1).
    """
    if not ctx.effects.replicates or ctx.transaction is not None or ctx.own_slots is None:
        ctx.propagate(args)
        return
    with ctx.effects.only(TO_AOF):
        ctx.propagate(args)
    keyspace = ctx.keyspace
    slots = [slot for slot, is_ours in enumerate(ctx.own_slots) if is_ours]
    with ctx.effects.only(TO_REPLICAS):
        for database in filter(keyspace.size, databases):
            for slot in slots:
                keys = keyspace.slot_keys(database, slot, keyspace.slot_size(database, slot))
                for at in range(0, len(keys), UNLINK_KEYS_MAX):
                    ctx.propagate([b"UNLINK", *keys[at : at + UNLINK_KEYS_MAX]], database)


def propagate_libraries(ctx: Context) -> None:
    """Replicate a FUNCTION write, such as FUNCTION LOAD, as a FUNCTION RESTORE of all libraries.

    A cluster client sends such a write to every shard's own port, so replicas get it once per
    shard. Repeating the original command could fail, but repeating FUNCTION RESTORE FLUSH is safe.
    The AOF still gets the original command.

    Does nothing if the write came through the main port, or if the shard is not replicating.
    """
    if ctx.effects.replicates and ctx.transaction is None and ctx.cluster:
        with ctx.effects.only(TO_AOF):
            ctx.propagate_raw()
        libraries = pack_libraries(ctx.scripts.functions.codes, ctx.settings.rdbcompression)
        with ctx.effects.only(TO_REPLICAS):
            ctx.propagate([b"FUNCTION", b"RESTORE", libraries, b"FLUSH"])
