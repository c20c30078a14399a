"""Helpers that send replicas a command's effect when they cannot run the command itself.

For example, in cluster mode a client can connect directly to one shard, and its FLUSHALL then
flushes only that shard. On a replica, FLUSHALL would delete every shard's keys, so the replica gets
UNLINKs instead.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import batched
from typing import TYPE_CHECKING, Final

from persistence.rdb.dump import as_restore
from persistence.rdb.libraries import pack_libraries
from protocol.settings.json_rules import SHARDIS_0_2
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


def is_own_aof(ctx: Context) -> bool:
    """Whether the running command is replayed from an AOF that shardis has written.

    It must then have the effect that it had in the release that logged it.
    """
    return bool(ctx.settings.old_json_rules & SHARDIS_0_2)


def propagate_deletion(ctx: Context, key: bytes, *, lazy: bool) -> None:
    ctx.propagate([b"UNLINK" if lazy else b"DEL", key])


def restore_for_copy(ctx: Context, target: bytes, database: int) -> list[bytes] | None:
    """Return a RESTORE to replicate instead of the COPY that has just created `target`.

    A Redis replica cannot COPY some module types. For all other types, return None in O(1).
    Building the RESTORE is O(N).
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
    """Propagate a FLUSHDB or FLUSHALL of `databases`. Call this before deleting the keys.

    A cluster client can flush a single shard. Replicas then get UNLINKs of that shard's keys
    instead of the command, which is O(keys). Otherwise O(1).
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
                for some in batched(keys, UNLINK_KEYS_MAX, strict=False):
                    ctx.propagate([b"UNLINK", *some], database)


def propagate_libraries(ctx: Context) -> None:
    """Replicate a cluster client's FUNCTION write, such as LOAD, in a form that can be repeated.

    Such a client sends the write to each shard directly, so replicas get it once per shard, and a
    second FUNCTION LOAD could fail. They get a FUNCTION RESTORE FLUSH of all libraries instead.
    Does nothing for other clients, or if replication is off.
    """
    if ctx.effects.replicates and ctx.transaction is None and ctx.cluster:
        with ctx.effects.only(TO_AOF):
            ctx.propagate_raw()
        libraries = pack_libraries(ctx.scripts.functions.codes, ctx.settings.rdbcompression)
        with ctx.effects.only(TO_REPLICAS):
            ctx.propagate([b"FUNCTION", b"RESTORE", libraries, b"FLUSH"])
