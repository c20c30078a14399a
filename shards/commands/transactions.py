"""A shard's half of WATCH and of aborts: commands between our own processes.

Which keys a client watches, and whether one has changed, is known where the keys are
(shards/execution/state/watches). A client at a shard's own port comes to the same table without
these.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from protocol.commands import F, Keys, command

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context


@command(
    "SHARDIS.WATCH",
    arity=-3,
    flags=F.READONLY | F.NOSCRIPT | F.INTERNAL,  # NOSCRIPT: it does not count as a tracked read
    keys=Keys(2, -1, flags="RO"),
)
def watch(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Watch keys for a client: CLIENT ID, keys. O(keys)

    It waits for their locks like a read, so an earlier write cannot land after it.
    """
    ctx.watches.watch_all(ctx.database, args)
    reply.ok()


@command("SHARDIS.WATCHNOW", arity=-3, flags=F.READONLY | F.INTERNAL)
def watch_now(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """WATCH without waiting for key locks, which a busy script may hold forever. O(keys)"""
    watch(ctx, args, reply)


@command("SHARDIS.UNCHANGED", arity=2, flags=F.READONLY | F.INTERNAL)
def unchanged(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return when a client's watches expire, or 0 if a key has changed: CLIENT ID. O(keys)"""
    reply.integer(ctx.watches.hold_until(int(args[1])))


@command("SHARDIS.UNWATCH", arity=2, flags=F.READONLY | F.INTERNAL)
def unwatch(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Forget what a client watches: CLIENT ID. O(keys)"""
    ctx.watches.unwatch(int(args[1]))
    reply.ok()


@command("SHARDIS.DISCARD", arity=-2, flags=F.READONLY | F.NOSCRIPT | F.INTERNAL)
def discard(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reset the libraries of these functions, whose speculative runs will not be committed."""
    for name in args[1:]:
        ctx.scripts.functions.discard_run(name)
    reply.ok()
