"""Implements the internal commands for client-side caching; see shards/execution/state/tracking."""

from __future__ import annotations

from typing import TYPE_CHECKING

from protocol.commands import F, command

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context


@command("SHARDIS.UNTRACK", arity=2, flags=F.READONLY | F.INTERNAL)
def untrack(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Discard the tracking state of a client, given its ID. O(1)"""
    ctx.tracking.forget(int(args[1]))
    reply.ok()


@command("SHARDIS.BEHALF", arity=2, flags=F.READONLY | F.INTERNAL)
def behalf(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Tell CLIENT TRACKING which client sent the transaction's next commands.

    This is needed because one transaction can batch the commands of several clients. The argument
    is an integer that packs the client's ID and tracking flags
    (shards/execution/speculation/callers.pxd).
    """
    if ctx.scripts is not None and ctx.scripts.speculator is not None:  # not during recovery
        ctx.scripts.speculator.act_for(int(args[1]))
    reply.ok()


@command("SHARDIS.LISTEN", arity=-2, flags=F.READONLY | F.INTERNAL)
def listen(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Record which invalidation messages the worker that sends this command needs.

    Arguments: 1 if any of the worker's clients has CLIENT TRACKING on, else 0; then the BCAST
    prefixes of those clients.
    """
    ctx.tracking.listen(ctx.watches.link, args[1] == b"1", args[2:])
    reply.ok()
