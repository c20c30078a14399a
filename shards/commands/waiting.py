"""Implements the internal commands that add and remove blocked clients in a shard's wait queues.

A worker (the process that holds the client's connection) sends each command in a transaction, whose
ID identifies the queue entry (docs/internals/blocking.md).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from protocol.commands import F, Keys, command
from protocol.reply import Reply
from shards.lane.native_only import native_only

if TYPE_CHECKING:
    from shards.lane.context import Context

FLAGS: Final = F.READONLY | F.INTERNAL | F.NOSCRIPT  # NOSCRIPT hides reads from CLIENT TRACKING
STREAMS: Final = Keys(4, count_at=1, flags="RO ACCESS")
WANTED: Final = {b"list": 1, b"zset": 2, b"stream": 3}  # as in shards.lane.handler.Wanted


@command("SHARDIS.BLOCK", arity=-4, flags=FLAGS, keys=Keys(3, -1, flags="RO ACCESS"))
def block(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Add a blocked client to the wait queues of its keys, unless one of them exists. O(keys)

        SHARDIS.BLOCK list[:length]|zset|stream terms key [key ...]

    A list that is shorter than `length` does not wake the client.

    `terms` is "", or a description of the client's command that lets this shard serve the client
    itself when data arrives (the `Terms` struct in actors/ipc/delegations). The reply is:

        0   the client was queued
        1   a key exists
        2   the only key exists, but other clients are still blocked on it
    """
    transaction, serving, keys = ctx.transaction, ctx.serving, args[3:]
    exists = serving.has_any(ctx.database, keys)
    if not exists:
        register(ctx, transaction.id, ctx.database, [args[1], b"KEYS", *keys])
    serving.delegates.add_waiter(transaction.id, ctx.database, args[2], not exists)
    has_line = exists and len(keys) == 1 and serving.is_awaited(ctx.database, keys[0])
    reply.integer(2 if has_line else exists)


@command("SHARDIS.XPEEK", arity=-9, flags=FLAGS, keys=STREAMS)
@native_only
def xpeek() -> None:
    """Check whether an XREAD or XREADGROUP would block, without running it. O(keys)

        SHARDIS.XPEEK numkeys group consumer key [key ...] command [arg ...]

    `group` and `consumer` are empty for XREAD. Reply with the integer 1 if the read would not
    block, and with a simple string if it would.

    For XREAD, that string has the IDs to wait after, separated by spaces, with each `$` replaced by
    the stream's last ID. For XREADGROUP, it is empty.
    """


@command("SHARDIS.XPREVIEW", arity=-9, flags=FLAGS, keys=Keys(1, flags="RO ACCESS"))
@native_only
def xpreview() -> None:
    """Reply as an XREADGROUP of one stream would, but do not block or change anything.

        SHARDIS.XPREVIEW key XREADGROUP arg [arg ...]

    This lets a worker divide MAXCOUNT and MAXSIZE among streams on several shards.
    """


@command("SHARDIS.XBLOCK", arity=-9, flags=FLAGS, keys=STREAMS)
@native_only
def xblock() -> None:
    """Block a cross-shard XREAD on this shard's streams, unless they have data. O(keys)

        SHARDIS.XBLOCK numkeys "" "" key [key ...] XREAD arg [arg ...]

    If there is data, reply 1 and do nothing. Otherwise add the client to each stream's wait queue,
    and reply 0. In that case the XREAD is run first, for side effects such as counting key lookups.
    """


@command("SHARDIS.XBLOCKGROUP", arity=-9, flags=F.WRITE | F.INTERNAL | F.NOSCRIPT, keys=STREAMS)
@native_only
def xblockgroup() -> None:
    """Block a cross-shard XREADGROUP on this shard's streams, unless they have data. O(keys)

        SHARDIS.XBLOCKGROUP numkeys group consumer key [key ...] XREADGROUP arg [arg ...]

    Reply 1 if there is data, or 0 after adding the client to each stream's wait queue. This is a
    write command, because it may create the consumer.
    """
    # Slot migration expects the group and the consumer to be the second and third arguments, as in
    # XCLAIM.


@command("SHARDIS.UNBLOCK", arity=-2, flags=FLAGS, keys=Keys(1, -1, flags="RO ACCESS"))
def unblock(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Remove a blocked client from this shard's wait queues, unless it has data to read. O(keys)

    The client is the one that the current transaction queued. Reply 0 if it was removed. Reply 1 if
    it stays, because one of the given keys exists or it has already been woken.
    """
    id, serving = ctx.transaction.id, ctx.serving
    stays = serving.is_reserving(id) or serving.has_any(ctx.database, args[1:])
    if not stays:
        serving.unregister(id)
    reply.integer(stays)


@command("SHARDIS.FENCE", arity=1, flags=FLAGS)
def fence(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply OK once the blocked clients that this shard has already woken have been served.

    O(locked keys)
    """
    # The waiting is already over: before this command runs, it queues for the locks on those
    # clients' keys (shards/execution/call/tickets).
    reply.ok()


@command("SHARDIS.WAKING", arity=2, flags=FLAGS)
def waking(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply 1 if a blocked client is about to get data from slot `args[1]`, otherwise 0.

    This happens when the awaited key already has data, but is still locked. O(locked keys)
    """
    reply.integer(bool(ctx.serving.locked_awaited_keys(int(args[1]))))


@command("SHARDIS.WAIT", arity=-4, flags=FLAGS)
def wait(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Add a blocked client to the wait queues of keys that its transaction has locked. O(keys)

    Arguments: the type that the client waits for, as in SHARDIS.BLOCK; optionally GROUP and a
    consumer group; then the word KEYS and the keys.
    """
    register(ctx, ctx.transaction.id, ctx.database, args[1:])
    reply.ok()


def register(ctx: Context, id: int, database: int, args: list[bytes], since_ns: int = 0) -> None:
    """Queue the client that transaction `id` stands for. `args` are those of SHARDIS.WAIT."""
    kind, _, length = args[0].partition(b":")
    group, keys = (args[2], args[4:]) if args[1] == b"GROUP" else (None, args[2:])
    link = ctx.transaction.link
    ctx.serving.register(id, link, database, WANTED[kind], group, keys, since_ns, int(length or 0))


@command("SHARDIS.REQUEUE", arity=-7, flags=FLAGS)
def requeue(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Put a blocked client back in the wait queues after its keys have changed shards.

        SHARDIS.REQUEUE transaction-id database since type [GROUP group] KEYS key [key ...]

    `since` is when the client first blocked, in ns. The client goes ahead of those that blocked
    later, but is not woken until SHARDIS.TURN RESUME. The arguments from `type` on are those of
    SHARDIS.WAIT. O(keys + later waiters)
    """
    id, database, since_ns = map(int, args[1:4])
    register(ctx, id, database, args[4:], since_ns)
    reply.ok()


@command("SHARDIS.TURN", arity=-2, flags=FLAGS)
def turn(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Pause, resume or end the wait of a client that is blocked on keys, as in BLPOP. O(keys)

        SHARDIS.TURN PAUSE [id ...]    keep the client in the wait queues, but do not wake it
        SHARDIS.TURN RESUME [id ...]   undo PAUSE
        SHARDIS.TURN END               remove the client from the queues

    A client is identified by the `id` of the transaction that queued it, which defaults to the
    current one.
    """
    if args[1] == b"END":
        ctx.serving.unregister(ctx.transaction.id)
    else:
        for id in [*map(int, args[2:])] or [ctx.transaction.id]:
            ctx.serving.pause(id, args[1] == b"PAUSE")
    reply.ok()
