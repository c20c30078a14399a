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
    """Merge this shard's HyperLogLogs for a cross-shard PFCOUNT. O(keys)

    The arguments are keys. Reply with [number of keys, packed registers of their union]. If a key
    is invalid, reply with [number of keys before it, its error]. See `Summary` in
    protocol/strategies.
    """


@command("SHARDIS.REDUCE", arity=-2, flags=READS)
def reduce(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Compute this shard's partial results for a cross-shard command such as SUNION.

    For example, the shard unites its own sets, so that it has to send only their union.

    The arguments are a scratch key, then one or more steps. A step is a source key, an argument
    count, and a command that writes to the scratch key, such as SUNIONSTORE. Consecutive steps with
    the same source key build one result, which the cross-shard command reads in place of that key.

    The reply has one item per result, serialized as by SHARDIS.LEND. The caller must wrap this
    command in SHARDIS.INTO, so that the writes to the scratch key are temporary.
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
            results.append(ctx.keyspace.memory_usage(ctx.database, scratch) or 0)
        ctx.delete(scratch)
    reply.array(len(results))
    for result in results:
        if isinstance(result, bytes):
            reply.bulk(result)
        else:
            reply.integer(result)


@command("SHARDIS.UNMISS", arity=2, flags=READS)
def unmiss(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Subtract a count, the command's only argument, from the keyspace_misses stat. O(1)

    In a cross-shard command such as SINTER, a shard may send a partial result in place of a source
    key. If that result is empty, the command sees a missing key and counts a miss. This undoes such
    misses, because the source key does exist.
    """
    hits, misses = ctx.keyspace.lookups
    ctx.keyspace.lookups = hits, max(misses - int(args[1]), 0)
    reply.ok()
