"""Internal commands with which the replicator applies the primary's data (replication/replica)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from persistence.migration.parcel import pack, unpack
from persistence.rdb.dump import as_restore
from protocol.commands import F, Keys, command
from protocol.errors import NO_SUCH_KEY, CommandError
from shards.commands.sorting import split_pattern
from shards.lane.effects import NO_EVENT
from shards.views.hash import HashView

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

READS: Final = F.READONLY | F.INTERNAL
WRITES: Final = F.WRITE | F.INTERNAL


def reply_outcome(reply: Reply, exported: bytes, *lists: list[bytes]) -> None:
    reply.array(1 + len(lists))
    reply.bulk(exported)
    for words in lists:
        reply.bulks(words)


@command("SHARDIS.APPLY", arity=-2, flags=WRITES)
def apply(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a part of a round: part [ORDERED]. See replication/replica/parts for the reply. O(N)"""
    reply_outcome(reply, *ctx.replica.apply(args[1], is_ordered=len(args) > 2))


@command("SHARDIS.ADDPIECE", arity=3, flags=WRITES)
def add_piece(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Receive a piece of a large part: its offset and its bytes. O(N)"""
    ctx.replica.add_piece(int(args[1]), args[2])
    reply.ok()


@command("SHARDIS.APPLYPIECES", arity=-2, flags=WRITES)
def apply_pieces(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Like SHARDIS.APPLY, for the part of this length that was sent in pieces. O(N)"""
    reply_outcome(reply, *ctx.replica.apply_pieces(int(args[1]), is_ordered=len(args) > 2))


@command("SHARDIS.STAGE", arity=3, flags=READS)
def stage(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Load a piece of an RDB file beside the dataset: piece, and 1 if it is the last. O(N)

    The reply is 1 if loading has paused. An empty last piece continues it.
    """
    reply.integer(ctx.replica.stage(args[1], is_last=args[2] == b"1"))


@command("SHARDIS.PACK", arity=2, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def pack_key(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Serialize a key for SHARDIS.USING; a missing key gives an empty string. O(N)"""
    reply.bulk(pack(ctx, args[1]))


@command("SHARDIS.PACKSMALL", arity=2, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def pack_small_key(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Like SHARDIS.PACK, but a large key gives 0. O(1)"""
    if ctx.replica.operands.is_large(args[1]):
        reply.integer(0)
    else:
        reply.bulk(pack(ctx, args[1]))


@command("SHARDIS.PACKREFERRED", arity=-3, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def pack_referred(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Serialize what patterns can see of a key: key, a key of another shard, patterns. O(that)"""
    _, key, scratch, *patterns = args
    if not ctx.replica.operands.is_large(key):
        reply.bulk(pack(ctx, key))
        return
    fields = {parts[2] for pattern in patterns if (parts := split_pattern(pattern))}
    kind = ctx.type(key, counted=False)
    pairs: list[bytes] = []
    if kind == b"hash":
        view = HashView.open(ctx, key)
        for field in fields:
            if field is not None and (value := view.get(field)) is not None:
                pairs += field, value
    if pairs:
        reply.bulk(ctx.replica.operands.build([b"HSET", scratch, *pairs]))
    else:
        reply.bulk(pack(ctx, key) if kind == b"string" and None in fields else b"")


@command("SHARDIS.USING", arity=-4, flags=WRITES)
def using(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a command with copies of other shards' keys. O(N)

    Arguments: the index of its destination if that is another shard's, else 0; argc; the command;
    the keys; their values. Returns an array of further keys that it needs, or an argument for
    SHARDIS.RESULT, or the command's reply.
    """
    ctx.replica.operands.run(args, reply)


@command("SHARDIS.RESULT", arity=3, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
def store_result(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Store what SHARDIS.USING has computed on another shard. O(N)"""
    event, changes, parcel = args[2].split(b" ", 2)
    if parcel:
        unpack(ctx, args[1], parcel)
    elif ctx.clear(args[1]):
        event, changes = b"del", b"1"
    else:
        changes = b"0"
    if changes != b"0" and ctx.logs:
        ctx.propagate(as_restore(ctx, args[1]))
    ctx.changed(args[1], event, int(changes))
    reply.ok()


@command("SHARDIS.STATS", arity=2, flags=READS)
def stats(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """SAVE or RESTORE the command stats, so that a round that is retried counts once. O(1)"""
    if args[1] == b"SAVE":
        ctx.replica.operands.save_stats()
    else:
        ctx.replica.operands.restore_stats()
    reply.ok()


@command("SHARDIS.RENAMEFROM", arity=3, flags=WRITES, keys=Keys(1, flags="RW ACCESS DELETE"))
def rename_from(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete the source of a RENAME and return it serialized: key, 1 to raise its event. O(N)"""
    parcel = pack(ctx, args[1])
    if not ctx.delete(args[1]):
        raise CommandError(NO_SUCH_KEY)
    ctx.propagate([b"DEL", args[1]])
    ctx.notify(args[1], b"rename_from" if args[2] == b"1" else NO_EVENT)
    reply.bulk(parcel)


@command("SHARDIS.RENAMETO", arity=-3, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
def rename_to(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Store the reply of SHARDIS.RENAMEFROM: key, [the source, to raise its event,] value. O(N)"""
    _, target, *sources, parcel = args
    ctx.clear(target)
    unpack(ctx, target, parcel)
    if ctx.logs:
        ctx.propagate(as_restore(ctx, target))
    for source in sources:
        ctx.keyspace_events.announce(ctx.database, source, b"rename_from")
    ctx.changed(target, b"rename_to")
    reply.ok()
