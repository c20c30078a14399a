"""Internal commands for the shard side of WATCH, aborts and pipelined calls.

Watches are stored on the shard that owns the key (shards/execution/state/watches). A client on a
shard's own port uses the same table directly.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from protocol.commands import F, Keys, command
from shards.lane.native_only import native_only

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context


@command(
    "SHARDIS.WATCH",
    arity=-3,
    flags=F.READONLY | F.NOSCRIPT | F.INTERNAL,  # NOSCRIPT: it does not count as a tracked read
    keys=Keys(2, -1, flags="RO"),
)
@native_only
def watch() -> None:
    """Watch keys for a client: CLIENT ID, keys. O(keys)

    It waits for their locks like a read, so an earlier write cannot land after it.
    """


@command("SHARDIS.WATCHNOW", arity=-3, flags=F.READONLY | F.INTERNAL)
@native_only
def watch_now() -> None:
    """WATCH without waiting for key locks, which a busy script may hold forever. O(keys)"""


@command("SHARDIS.UNCHANGED", arity=2, flags=F.READONLY | F.INTERNAL)
def unchanged(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return when a client's watches expire, or 0 if a key has changed: CLIENT ID. O(keys)"""
    reply.integer(ctx.watches.hold_until(int(args[1])))


@command("SHARDIS.UNWATCH", arity=2, flags=F.READONLY | F.INTERNAL)
@native_only
def unwatch() -> None:
    """Remove all watches of a client, given its ID. O(keys)"""


@command("SHARDIS.DISCARD", arity=-2, flags=F.READONLY | F.NOSCRIPT | F.INTERNAL)
def discard(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Undo the Lua state of a speculation that will not commit: its transaction id, functions."""
    ctx.scripts.discard_speculation(int(args[1]), args[2:])
    reply.ok()


@command("SHARDIS.ANCHOR", arity=1, flags=F.READONLY | F.NOSCRIPT | F.INTERNAL)
@native_only
def anchor() -> None:
    """Return the transaction's position, and pin the time of all earlier ones. O(1)

    This ensures that a key locked later has not been used at a time after the transaction's own.
    """


@command("SHARDIS.CALLS", arity=-4, flags=F.WRITE | F.NOSCRIPT | F.INTERNAL)
@native_only
def calls() -> None:
    """Execute calls of a script or EXEC (protocol/calls.pxd). O(calls)

    Arguments: the calls; a limit in bytes for their replies and growth, or 0; the reply to ANCHOR,
    or CALLS_WITH_LOCKS. If keys are to be locked first: the TIME that it has read, or 0; the keys.
    """
