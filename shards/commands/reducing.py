"""Internal commands with which a shard reduces its operands of a cross-shard command."""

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
    """Return each key's kind (protocol/reductions), bytes and members, as 64-bit words. O(keys)"""


@command("SHARDIS.INTEGRAL", arity=-2, flags=READS, keys=SOURCES)
@native_only
def integral() -> None:
    """Return 1 if all scores in these keys are integers of at most 32 bits. O(members)"""


@command(
    "SHARDIS.PFUNION", arity=-3, flags=F.WRITE | F.INTERNAL, keys=Keys(1, -1, flags="RW ACCESS")
)
@native_only
def pfunion() -> None:
    """PFMERGE with a dense result, which is faster to build. O(keys)"""


@command("SHARDIS.PFSUMMARY", arity=-2, flags=READS, keys=SOURCES)
@native_only
def pfsummary() -> None:
    """Return the packed registers of the keys' union, as strategies.Summary specifies. O(keys)"""


@command("SHARDIS.REDUCE", arity=-2, flags=READS)
def reduce(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Inside INTO, run commands that store into its key, and reply as LEND does for each result.

    Arguments: that key, then for each command the source that its result replaces, its number of
    arguments, and these. Consecutive commands for one source are steps towards one result.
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
    """Subtract a count from keyspace_misses. O(1)

    A cross-shard command looks up partial results, and the empty ones must not count as misses.
    """
    hits, misses = ctx.keyspace.lookups
    ctx.keyspace.lookups = hits, max(misses - int(args[1]), 0)
    reply.ok()
