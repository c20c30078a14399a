"""Implements the internal commands for a shard's part of WATCH, EXEC and cross-shard scripts.

Each shard records which clients are watching its keys (shards/execution/state/watches). Workers
read and update those records through these commands. Clients of the shard's own port do not need
the commands, because their sessions run in the shard's process.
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
    flags=F.READONLY | F.NOSCRIPT | F.INTERNAL,  # NOSCRIPT hides this read from CLIENT TRACKING
    keys=Keys(2, -1, flags="RO"),
)
@native_only
def watch() -> None:
    """Start watching keys for a client's WATCH. Arguments: the client ID, then the keys. O(keys)

    Like a read, this command waits until the keys are unlocked. A write that was already in flight
    therefore finishes before the watch starts.
    """


@command("SHARDIS.WATCHNOW", arity=-3, flags=F.READONLY | F.INTERNAL)
@native_only
def watch_now() -> None:
    """Start watching keys for a client's WATCH, without waiting for locks on them. O(keys)

    This is the non-blocking variant of SHARDIS.WATCH, and takes the same arguments. It exists
    because a busy script may hold its locks forever.
    """


@command("SHARDIS.UNCHANGED", arity=2, flags=F.READONLY | F.INTERNAL)
def unchanged(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Check the keys that a client watches. `args[1]` is the client's ID. O(keys)

    Reply 0 if any of them has changed or expired. Otherwise reply with their earliest expiry time
    in Unix ms, or INT64_MAX if none has a TTL.
    """
    reply.integer(ctx.watches.hold_until(int(args[1])))


@command("SHARDIS.UNWATCH", arity=2, flags=F.READONLY | F.INTERNAL)
@native_only
def unwatch() -> None:
    """Remove all watches of a client, given its ID. O(keys)"""


@command("SHARDIS.DISCARD", arity=-2, flags=F.READONLY | F.NOSCRIPT | F.INTERNAL)
def discard(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Discard the Lua state changes made by the scripts of an aborted transaction.

    The scripts ran speculatively, and may have changed state such as the random number generator.

    Arguments: the transaction ID, then the names of the functions that it ran with FCALL. Their
    libraries' variables may have changed too, so they are marked as unsafe to reuse.
    """
    ctx.scripts.discard_speculation(int(args[1]), args[2:])
    reply.ok()


@command("SHARDIS.ANCHOR", arity=1, flags=F.READONLY | F.NOSCRIPT | F.INTERNAL)
@native_only
def anchor() -> None:
    """Reply with this transaction's position in the request order that all shards share. O(1)

    Also fix the timestamps of all earlier requests at no later than now (see actors/ipc/timeline).
    Otherwise an earlier request that a shard has yet to run could get a later timestamp than this
    transaction. If the transaction then locked one of that request's keys, time would appear to run
    backwards for that key.
    """


@command("SHARDIS.CALLS", arity=-4, flags=F.WRITE | F.NOSCRIPT | F.INTERNAL)
@native_only
def calls() -> None:
    """Run several commands of a script or EXEC on this shard, and reply with all results. O(calls)

    protocol/calls.pxd describes the encoding of the commands and of the reply. Arguments:

    1. The encoded commands.
    2. The most bytes that their replies and the memory they allocate may total, or 0 for no limit.
    3. The transaction's position in the order of requests that all shards share, as returned by
       the internal command SHARDIS.ANCHOR. Pass CALLS_WITH_LOCKS (-1) if it is not known yet.
    4. Optional: the time in microseconds that the script got from TIME, or 0.
    5. Optional: extra keys to lock first. No command runs if one of these keys is already locked,
       or was used after the position in argument 3 or the time in argument 4.
    """
