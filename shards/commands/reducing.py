"""Implements internal commands that compute a shard's partial result of a cross-shard command.

For SUNION, for example, a shard computes the union of its own sets, so that only this union has to
be copied.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from persistence.migration.parcel import lend, set_usage, usage
from protocol.commands import F, Keys, command
from protocol.reply import Reply
from shards.lane.native_only import native_only

if TYPE_CHECKING:
    from shards.lane.context import Context

READS = F.READONLY | F.INTERNAL
SOURCES = Keys(1, -1, flags="RO ACCESS")


@command("SHARDIS.SIZES", arity=-2, flags=READS, keys=SOURCES)
@native_only
def sizes() -> None:
    """Reply with each key's kind, size in bytes and member count, as packed 64-bit words. O(keys)

    protocol/reductions defines the kinds, such as SET or MISSING. The member count is 0 except for
    sets and sorted sets.
    """


@command("SHARDIS.INTEGRAL", arity=-2, flags=READS, keys=SOURCES)
@native_only
def integral() -> None:
    """Reply 1 if all sorted set scores in these keys are integers of up to 32 bits, else 0.

    O(members)
    """


@command(
    "SHARDIS.PFUNION", arity=-3, flags=F.WRITE | F.INTERNAL, keys=Keys(1, -1, flags="RW ACCESS")
)
@native_only
def pfunion() -> None:
    """Merge this shard's HyperLogLogs into a partial result for a cross-shard command. O(keys)

    This works like PFMERGE, but the result always uses the dense encoding, which is faster.
    """


@command("SHARDIS.PFSUMMARY", arity=-2, flags=READS, keys=SOURCES)
@native_only
def pfsummary() -> None:
    """Merge the HyperLogLogs at the given keys, as this shard's part of a PFCOUNT. O(keys)

    Reply with [number of keys, packed registers of their union]. If a key is invalid, reply with
    [number of keys before it, its error].
    """


@command("SHARDIS.REDUCE", arity=-2, flags=READS)
def reduce(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Compute this shard's partial results for a cross-shard command such as SUNION.

        SHARDIS.REDUCE scratch source argc command [arg ...] [source argc command [arg ...] ...]

    Each command has `argc` words, and writes to the key `scratch`. Consecutive commands with the
    same `source` build one result, which the cross-shard command will read in place of that key.
    For example, `tmp a 4 SUNIONSTORE tmp a b` computes the union of a and b, to stand in for a.

    Reply with an array of the results, each as SHARDIS.LEND would return it. Wrap this command in
    SHARDIS.INTO, which makes `scratch` a temporary key.
    """
    scratch, at = args[1], 2
    results: list[bytes | int] = []
    while at < len(args):
        source, end = args[at], at + 2 + int(args[at + 1])
        outcome = Reply(2)
        ctx.runner.run_arguments(args[at + 2 : end], outcome)
        if (raw := outcome.take()).startswith(b"-"):
            raise AssertionError(f"a partial result failed: {raw!r}")
        at = end
        if args[at : at + 1] == [source]:
            continue
        set_usage(ctx, scratch, usage(ctx, source))
        if isinstance(parcel := lend(ctx, scratch), bytes):
            results.append(parcel)
        else:
            ctx.transaction.lent[source] = parcel
            results.append(ctx.keyspace.copy_bytes(ctx.database, scratch))
        ctx.delete(scratch)
    reply.array(len(results))
    for result in results:
        if isinstance(result, bytes):
            reply.bulk(result)
        else:
            reply.integer(result)


@command("SHARDIS.UNMISS", arity=2, flags=READS)
def unmiss(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Subtract `args[1]` from the keyspace_misses stat. O(1)

    A cross-shard command such as SINTER may read a shard's partial result in place of a key. An
    empty result counts as a miss although the key exists, and this corrects the count.
    """
    hits, misses = ctx.keyspace.lookups
    ctx.keyspace.lookups = hits, max(misses - int(args[1]), 0)
    reply.ok()
