"""Implements internal commands for a shard's part of WATCH, aborts and batched script calls.

Watches are stored on the shard that owns the key (shards/execution/state/watches). Workers use
these commands to reach the table of watches. A client that is connected to the shard's own port
uses the same table directly.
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
    """Start watching keys for a client's WATCH. Arguments: the client ID, then the keys. O(keys)

    Like a read, the command waits for locks on the keys, so no earlier write can land after it.
    """


@command("SHARDIS.WATCHNOW", arity=-3, flags=F.READONLY | F.INTERNAL)
@native_only
def watch_now() -> None:
    """Like SHARDIS.WATCH, but don't wait for key locks, which a busy script may hold forever.

    O(keys)
    """


@command("SHARDIS.UNCHANGED", arity=2, flags=F.READONLY | F.INTERNAL)
def unchanged(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Check a client's watched keys, given its ID. Reply 0 if one has changed or expired. O(keys)

    Otherwise reply with the Unix time in ms at which the first will expire, or INT64_MAX for never.
    """
    reply.integer(ctx.watches.hold_until(int(args[1])))


@command("SHARDIS.UNWATCH", arity=2, flags=F.READONLY | F.INTERNAL)
@native_only
def unwatch() -> None:
    """Remove all watches of a client, given its ID. O(keys)"""


@command("SHARDIS.DISCARD", arity=-2, flags=F.READONLY | F.NOSCRIPT | F.INTERNAL)
def discard(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Undo the changes to Lua state made by a speculative run that will not commit.

    Arguments: the run's transaction ID, then the names of the functions that it called.
    """
    ctx.scripts.discard_speculation(int(args[1]), args[2:])
    reply.ok()


@command("SHARDIS.ANCHOR", arity=1, flags=F.READONLY | F.NOSCRIPT | F.INTERNAL)
@native_only
def anchor() -> None:
    """Reply with this transaction's position in the order that all shards share. O(1)

    Also fixes the time of all earlier positions, so that a key that the transaction locks later
    cannot have been used at a time after the transaction's own.
    """


@command("SHARDIS.CALLS", arity=-4, flags=F.WRITE | F.NOSCRIPT | F.INTERNAL)
@native_only
def calls() -> None:
    """Run several commands of a script or EXEC on this shard, and reply with all results. O(calls)

    Arguments: the encoded commands (protocol/calls.pxd); a limit in bytes on their replies and
    memory growth, or 0 for none; the reply to SHARDIS.ANCHOR, or CALLS_WITH_LOCKS. To lock more
    keys first, append the TIME that the script has read (or 0), and those keys.
    """
