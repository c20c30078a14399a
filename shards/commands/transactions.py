"""Implements the internal commands for a shard's part of WATCH, EXEC and cross-shard scripts.

A client's connection is held by a worker process, but only a key's shard sees the key change. So
the worker registers each WATCH with the shards that own the keys. At EXEC, it asks them whether
those keys have changed.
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
    """Start watching keys for a client. O(keys)

        SHARDIS.WATCH client-id key [key ...]

    Like a read, this waits for locks on the keys, so a write in flight finishes first.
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
    """Check whether the keys watched by the client with ID `args[1]` are unchanged. O(keys)

    Reply 0 if any has changed or expired. Otherwise reply with the time when the first of them will
    expire, in Unix ms, or INT64_MAX if none has a TTL.
    """
    reply.integer(ctx.watches.hold_until(int(args[1])))


@command("SHARDIS.UNWATCH", arity=2, flags=F.READONLY | F.INTERNAL)
@native_only
def unwatch() -> None:
    """Remove all watches of a client, given its ID. O(keys)"""


@command("SHARDIS.DISCARD", arity=-2, flags=F.READONLY | F.NOSCRIPT | F.INTERNAL)
def discard(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Undo the changes that an aborted transaction's scripts made to the Lua state.

        SHARDIS.DISCARD transaction-id [function ...]

    An example of such state is the random number generator. The functions are those that the
    transaction ran with FCALL. Their libraries are marked as unsafe to reuse, because their
    variables may have changed.
    """
    ctx.scripts.discard_speculation(int(args[1]), args[2:])
    reply.ok()


@command("SHARDIS.ANCHOR", arity=1, flags=F.READONLY | F.NOSCRIPT | F.INTERNAL)
@native_only
def anchor() -> None:
    """Reply with this transaction's sequence number in the server-wide order of requests. O(1)

    Also ensure that no earlier request gets a timestamp later than now, even if another shard has
    yet to run it (actors/ipc/timeline). The transaction may go on to lock a key that such a request
    used, and time must not run backwards for that key.
    """


@command("SHARDIS.EVAL", arity=6, flags=F.WRITE | F.NOSCRIPT | F.INTERNAL)
@native_only
def eval_for_worker() -> None:
    """Run a script for a transaction that has locked the server's only shard, in undo mode.

        SHARDIS.EVAL command obstacle limit-ms time cluster

        command   the EVAL, FCALL or similar command, as RESP
        obstacle  why the transaction cannot be rolled back, or ""
        limit-ms  the script's time limit, or 0
        time      what TIME reports in the script's EXEC, in microseconds; 0 outside of one
        cluster   the client's cluster flags

    The reply is [raw reply, stop error, ...]. Unless the stop error is "", the script was stopped,
    and the transaction must be rolled back. For MONITOR, the ID, database and RESP of each of the
    script's calls follow. The shard counts those calls, and the worker counts the script.
    """


@command("SHARDIS.CALLS", arity=-4, flags=F.WRITE | F.NOSCRIPT | F.INTERNAL)
@native_only
def calls() -> None:
    """Run several commands of a script or EXEC on this shard, and reply with all results. O(calls)

        SHARDIS.CALLS commands max-bytes position [time key ...]

        commands   the commands. protocol/calls.pxd describes their encoding, and the reply's.
        max-bytes  a limit on the size of their replies plus the memory they allocate, or 0 for none
        position   the transaction's sequence number in the server-wide order of requests (from
                   SHARDIS.ANCHOR), or -1 if it is not known yet
        time       what the script got from TIME, in microseconds, or 0
        key        a further key to lock first

    No command runs if one of those keys is already locked, or was used after `position` or `time`.
    """
