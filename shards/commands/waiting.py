"""Internal commands that manage the places of a worker's blocked clients in the wait queues.

A place belongs to the ID of the transaction that sends the command (docs/internals/blocking.md).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from protocol.commands import F, Keys, command
from protocol.reply import Reply
from shards.lane.native_only import native_only

if TYPE_CHECKING:
    from shards.lane.context import Context

FLAGS: Final = F.READONLY | F.INTERNAL | F.NOSCRIPT  # NOSCRIPT: these are not tracked reads
STREAMS: Final = Keys(4, count_at=1, flags="RO ACCESS")
WANTED: Final = {b"list": 1, b"zset": 2, b"stream": 3}  # shards.lane.handler.Wanted


@command("SHARDIS.BLOCK", arity=-4, flags=FLAGS, keys=Keys(3, -1, flags="RO ACCESS"))
def block(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Join the keys' wait queues and reply 0, or reply 1 if one of them exists. O(keys)

    Arguments: the type, the terms of its delegation (actors/ipc/delegations) or "", the keys. The
    reply is 2 if clients are still blocked on the only key, although it exists.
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
    """Check whether a read would block: key count, group, consumer, keys, the read. O(keys)

    If so, the reply is a line with XREAD's IDs, in which `$` is resolved. Otherwise it is 1.
    """


@command("SHARDIS.XBLOCK", arity=-9, flags=FLAGS, keys=STREAMS)
@native_only
def xblock() -> None:
    """If an XREAD would block, run it, join the queues and reply 0. Otherwise reply 1. O(keys)

    The arguments are those of SHARDIS.XPEEK.
    """


@command("SHARDIS.XBLOCKGROUP", arity=-9, flags=F.WRITE | F.INTERNAL | F.NOSCRIPT, keys=STREAMS)
@native_only
def xblockgroup() -> None:
    """Like SHARDIS.XBLOCK, for XREADGROUP, which creates its consumer. O(keys)

    A slot migration finds the group and the consumer at the same positions as in XCLAIM.
    """


@command("SHARDIS.EXPECT", arity=4, flags=FLAGS)
def expect(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Accept a delivery for a delegated move, while its target is a list or absent. O(1)

    Arguments: the move's ID, its terms, and the target, which is not locked.
    """
    _, id, terms, key = args
    ctx.serving.delegates.add_target(int(id), ctx.database, terms, key)
    reply.ok()


@command("SHARDIS.UNBLOCK", arity=-2, flags=FLAGS, keys=Keys(1, -1, flags="RO ACCESS"))
def unblock(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Leave all wait queues and reply 0, or reply 1 if a key exists or is reserved. O(keys)"""
    id, serving = ctx.transaction.id, ctx.serving
    stays = serving.is_reserving(id) or serving.has_any(ctx.database, args[1:])
    if not stays:
        serving.unregister(id)
    reply.integer(stays)


@command("SHARDIS.FENCE", arity=1, flags=FLAGS)
def fence(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Do nothing. As a lock request, it first waits for the woken clients of all workers.

    O(locked keys)
    """
    reply.ok()


@command("SHARDIS.WAKING", arity=2, flags=FLAGS)
def waking(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return whether a woken client has yet to pop from a key in this slot. O(locked keys)"""
    reply.integer(bool(ctx.serving.locked_awaited_keys(int(args[1]))))


@command("SHARDIS.WAIT", arity=-4, flags=FLAGS)
def wait(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Join the queues of locked keys: type, [GROUP, name,] KEYS, keys. O(keys)"""
    ctx.serving.register(ctx.transaction.id, ctx.transaction.link, ctx.database, *awaited(args[1:]))
    reply.ok()


def awaited(args: list[bytes]) -> tuple[int, bytes | None, list[bytes]]:
    """Parse SHARDIS.WAIT's arguments into the awaited type, the consumer group and the keys."""
    wants = WANTED[args[0]]
    return (wants, args[2], args[4:]) if args[1] == b"GROUP" else (wants, None, args[2:])


@command("SHARDIS.REQUEUE", arity=-7, flags=FLAGS)
def requeue(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Requeue a waiter, paused: its ID, database, start time, then as in SHARDIS.WAIT.

    O(keys + later waiters)
    """
    id, database, since_ns = map(int, args[1:4])
    ctx.serving.register(id, ctx.transaction.link, database, *awaited(args[4:]), since_ns)
    reply.ok()


@command("SHARDIS.TURN", arity=-2, flags=FLAGS)
def turn(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """PAUSE or RESUME reservations, or END the wait; with IDs, for those waiters. O(keys)"""
    if args[1] == b"END":
        ctx.serving.unregister(ctx.transaction.id)
    else:
        for id in [*map(int, args[2:])] or [ctx.transaction.id]:
            ctx.serving.pause(id, args[1] == b"PAUSE")
    reply.ok()
