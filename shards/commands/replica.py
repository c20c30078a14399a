"""Implements the internal commands that apply a primary's data to a shard of a replica.

They are sent by the replicator (router/replicator), the process that is connected to the primary.
"""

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
    """On a replica, run this shard's share of a batch of the primary's commands. O(N)

        SHARDIS.APPLY batch [ORDERED]

    With ORDERED, keyspace events and pub/sub messages are returned instead of published.
    router/worker/replica/outcome describes the reply.
    """
    reply_outcome(reply, *ctx.replica.apply(args[1], is_ordered=len(args) > 2))


@command("SHARDIS.ADDPIECE", arity=3, flags=WRITES)
def add_piece(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Buffer one chunk of a large batch of replicated commands. O(N)

    A batch is sent in chunks if it is too large for a single SHARDIS.APPLY command. Arguments: the
    chunk's offset in the batch, and its bytes.
    """
    ctx.replica.add_piece(int(args[1]), args[2])
    reply.ok()


@command("SHARDIS.APPLYPIECES", arity=-2, flags=WRITES)
def apply_pieces(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """On a replica, run a batch of the primary's commands that was sent in chunks. O(N)

        SHARDIS.APPLYPIECES total-bytes [ORDERED]

    Send the chunks first, with SHARDIS.ADDPIECE. ORDERED and the reply are as in SHARDIS.APPLY.
    """
    reply_outcome(reply, *ctx.replica.apply_pieces(int(args[1]), is_ordered=len(args) > 2))


@command("SHARDIS.STAGE", arity=3, flags=READS)
def stage(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Load a chunk of a full sync's data into databases that clients cannot see yet. O(N)

        SHARDIS.STAGE chunk is-last

    The data arrives as a series of small RDB files. A file is loaded once its last chunk has
    arrived, which has `is-last` set to 1.

    The reply is normally 0. It is 1 if loading has paused in the middle of a large value. To
    resume, send an empty chunk with `is-last` set to 1.
    """
    reply.integer(ctx.replica.stage(args[1], is_last=args[2] == b"1"))


@command("SHARDIS.PACK", arity=2, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def pack_key(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with a key's serialized value, or an empty string if it is missing. O(N)

    A replica uses this for a cross-shard command: it sends the value, in SHARDIS.USING, to the
    shard that runs the command.
    """
    reply.bulk(pack(ctx, args[1]))


@command("SHARDIS.PACKSMALL", arity=2, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def pack_small_key(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with a key's serialized value, or with the integer 0 if the value is large. O(1)

    The reply is an empty string if the key is missing. SHARDIS.PACK does the same without the size
    limit.
    """
    if ctx.replica.operands.is_large(args[1]):
        reply.integer(0)
    else:
        reply.bulk(pack(ctx, args[1]))


@command("SHARDIS.PACKREFERRED", arity=-3, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def pack_referred(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """On a replica, serialize a key that a SORT on another shard reads through BY or GET.

        SHARDIS.PACKREFERRED key scratch [pattern ...]

    Of a large key, only what the SORT's patterns can read is included, such as the hash fields that
    they name. `scratch` is a name for a temporary key. It must hash to another shard, so that it
    cannot clash with a real key here. O(bytes returned)
    """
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
    """On a replica, run a command with temporary copies of other shards' keys. O(N)

        SHARDIS.USING destination argc command [arg ...] [key ...] [value ...]

    The command has `argc` words. Each `key` has a serialized `value`. `destination` is 0, unless
    the command writes to another shard's key: then it is that key's index in the command.

    The reply is one of:

    - an array of key names, if the command needs copies of those keys too;
    - the destination's new value, to be stored with SHARDIS.RESULT, if `destination` is not 0 and
      the command succeeds;
    - otherwise, the command's own reply.
    """
    ctx.replica.operands.run(args, reply)


@command("SHARDIS.RESULT", arity=3, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
def store_result(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """On a replica, store the result of a cross-shard command such as SUNIONSTORE. O(N)

        SHARDIS.RESULT key result

    `result` is the reply to SHARDIS.USING from the shard that ran the command. It has the form
    "keyspace-event change-count serialized-value". An empty value deletes the key.
    """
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
    """Save (SAVE) or restore (RESTORE) this shard's command stats. O(1)

    The replicator restores the stats before it retries a batch, so that the batch's commands are
    not counted twice.
    """
    if args[1] == b"SAVE":
        ctx.replica.operands.save_stats()
    else:
        ctx.replica.operands.restore_stats()
    reply.ok()


@command("SHARDIS.RENAMEFROM", arity=3, flags=WRITES, keys=Keys(1, flags="RW ACCESS DELETE"))
def rename_from(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete the source key of a cross-shard RENAME, and reply with its serialized value. O(N)

    Arguments: the key, and a flag. If the flag is 1, publish the `rename_from` keyspace event.
    """
    parcel = pack(ctx, args[1])
    if not ctx.delete(args[1]):
        raise CommandError(NO_SUCH_KEY)
    ctx.propagate([b"DEL", args[1]])
    ctx.notify(args[1], b"rename_from" if args[2] == b"1" else NO_EVENT)
    reply.bulk(parcel)


@command("SHARDIS.RENAMETO", arity=-3, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
def rename_to(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """On a replica, store the value of a cross-shard RENAME under its new name. O(N)

        SHARDIS.RENAMETO target [source] value

    `value` is the reply to SHARDIS.RENAMEFROM. If `source` is given, also publish that key's
    `rename_from` event.
    """
    _, target, *sources, parcel = args
    ctx.clear(target)
    unpack(ctx, target, parcel)
    if ctx.logs:
        ctx.propagate(as_restore(ctx, target))
    for source in sources:
        ctx.keyspace_events.announce(ctx.database, source, b"rename_from")
    ctx.changed(target, b"rename_to")
    reply.ok()
