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
    """Add a blocked client to the wait queues of its keys, unless one of the keys exists. O(keys)

    Arguments: the data type that the client waits for, a `Terms` struct or "", and then the keys.
    The struct (actors/ipc/delegations) describes the client and its command, so that this shard can
    serve the client without going through its worker.

    The reply is 0 if the client was queued, and 1 if a key exists. It is 2 instead of 1 if there is
    only one key and other clients are still blocked on it.
    """
    transaction, serving, keys = ctx.transaction, ctx.serving, args[3:]
    exists = serving.has_any(ctx.database, keys)
    if not exists:
        serving.register(
            transaction.id, transaction.link, ctx.database, WANTED[args[1]], None, keys
        )
    serving.delegates.add_waiter(transaction.id, ctx.database, args[2], not exists)
    has_line = exists and len(keys) == 1 and serving.is_awaited(ctx.database, keys[0])
    reply.integer(2 if has_line else exists)


@command("SHARDIS.XPEEK", arity=-9, flags=FLAGS, keys=STREAMS)
@native_only
def xpeek() -> None:
    """Check whether an XREAD or XREADGROUP would block, without running it. O(keys)

    Arguments: the key count, the group (empty for XREAD), the consumer, the keys, then the read
    command.

    Reply 1 if the read would not block. Otherwise reply with a simple string, which is empty for
    XREADGROUP. For XREAD, it has the command's ID arguments, separated by spaces, with each `$`
    replaced by the stream's last ID.
    """


@command("SHARDIS.XBLOCK", arity=-9, flags=FLAGS, keys=STREAMS)
@native_only
def xblock() -> None:
    """Block a cross-shard XREAD on this shard's streams, unless they have data. O(keys)

    Arguments: the key count, a group and a consumer (empty except in SHARDIS.XBLOCKGROUP), the
    keys, then the XREAD command.

    If the XREAD would not block, reply 1 without running it. Otherwise run it only for its side
    effects, such as counting key lookups. Then add the client to each stream's wait queue, and
    reply 0.
    """


@command("SHARDIS.XBLOCKGROUP", arity=-9, flags=F.WRITE | F.INTERNAL | F.NOSCRIPT, keys=STREAMS)
@native_only
def xblockgroup() -> None:
    """Block a cross-shard XREADGROUP on this shard's streams, unless they have data. O(keys)

    See `xblock` for the arguments and the reply. Unlike `xblock`, this is a write command, because
    XREADGROUP may create the consumer.

    Slot migration expects the group and the consumer to be the second and third arguments, as in
    XCLAIM.
    """


@command("SHARDIS.EXPECT", arity=4, flags=FLAGS)
def expect(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Tell a blocked BLMOVE's destination shard to expect an element from the source shard. O(1)

    The destination key is not locked, so its type may change in the meantime. The element is
    accepted only if the key is then a list or does not exist.

    The arguments are the move's transaction ID, a description of the client and its command, and
    the destination key. The description is a packed `Terms` struct (actors/ipc/delegations.pxd).
    """
    _, id, terms, key = args
    ctx.serving.delegates.add_target(int(id), ctx.database, terms, key)
    reply.ok()


@command("SHARDIS.UNBLOCK", arity=-2, flags=FLAGS, keys=Keys(1, -1, flags="RO ACCESS"))
def unblock(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Remove a blocked client from this shard's wait queues, if its keys are missing. O(keys)

    The arguments are keys that the client waits for. The current transaction's ID identifies the
    client. Reply 0 if it was removed.

    Reply 1, and leave the client queued, if one of the keys exists. Do the same if this shard has
    already woken the client and is holding keys for it to read.
    """
    id, serving = ctx.transaction.id, ctx.serving
    stays = serving.is_reserving(id) or serving.has_any(ctx.database, args[1:])
    if not stays:
        serving.unregister(id)
    reply.integer(stays)


@command("SHARDIS.FENCE", arity=1, flags=FLAGS)
def fence(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply OK once the blocked clients that this shard has already woken have been served.

    The handler itself does not wait. Instead, the command must acquire key locks before it runs,
    and so queues behind those clients, whichever worker they are connected to. O(locked keys)
    """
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

    Arguments: the type that the client waits for; optionally GROUP and a consumer group; then the
    word KEYS and the keys.
    """
    ctx.serving.register(ctx.transaction.id, ctx.transaction.link, ctx.database, *awaited(args[1:]))
    reply.ok()


def awaited(args: list[bytes]) -> tuple[int, bytes | None, list[bytes]]:
    """Parse SHARDIS.WAIT's arguments into (key type, consumer group or None, keys).

    The key type is what the blocked client waits for: 1 for a list, 2 for a sorted set, 3 for a
    stream.
    """
    wants = WANTED[args[0]]
    return (wants, args[2], args[4:]) if args[1] == b"GROUP" else (wants, None, args[2:])


@command("SHARDIS.REQUEUE", arity=-7, flags=FLAGS)
def requeue(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Queue a blocked client again after a slot migration, ahead of those that blocked later.

    Arguments: its transaction ID, its database, when it began to wait (in ns), then the arguments
    of SHARDIS.WAIT. The client is not woken until the worker unpauses it with SHARDIS.TURN RESUME.
    O(keys + later waiters)
    """
    id, database, since_ns = map(int, args[1:4])
    ctx.serving.register(id, ctx.transaction.link, database, *awaited(args[4:]), since_ns)
    reply.ok()


@command("SHARDIS.TURN", arity=-2, flags=FLAGS)
def turn(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Pause, resume or end the wait of a client that is blocked on keys, as in BLPOP. O(keys)

        PAUSE [id ...]   keep the client in the keys' wait queues, but do not wake it
        RESUME [id ...]  undo PAUSE
        END              remove the client from the queues

    Each `id` is the ID of the transaction that queued a client. Without an `id`, the command
    applies to the client that the current transaction queued.
    """
    if args[1] == b"END":
        ctx.serving.unregister(ctx.transaction.id)
    else:
        for id in [*map(int, args[2:])] or [ctx.transaction.id]:
            ctx.serving.pause(id, args[1] == b"PAUSE")
    reply.ok()
