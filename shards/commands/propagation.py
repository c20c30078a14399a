"""Commands that are propagated as their effect.

These include server-wide commands that ran on one shard only, at its own port: a replica would
apply them to all its data.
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
    """Return a RESTORE to replicate instead of a finished COPY that Redis would refuse.

    Return None if the COPY itself can be sent. O(N) for a RESTORE, otherwise O(1).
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
    """Propagate a flush, before it runs. O(keys) on a shard's port with replicas, else O(1)."""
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
    """Propagate a FUNCTION write idempotently, as cluster clients repeat it on every shard."""
    if ctx.effects.replicates and ctx.transaction is None and ctx.cluster:
        with ctx.effects.only(TO_AOF):
            ctx.propagate_raw()
        libraries = pack_libraries(ctx.scripts.functions.codes, ctx.settings.rdbcompression)
        with ctx.effects.only(TO_REPLICAS):
            ctx.propagate([b"FUNCTION", b"RESTORE", libraries, b"FLUSH"])
