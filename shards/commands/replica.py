"""Implements the internal commands that apply a primary's data to a shard of a replica.

They are sent by the replicator (replication/replica), the process that is connected to the primary.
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
    """On a replica, run this shard's share of a batch of commands from the primary. O(N)

    Arguments: the encoded commands, and optionally the word ORDERED. With that word, keyspace
    events and pub/sub messages are returned in the reply instead of being published. The reply's
    format is described in replication/replica/parts.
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
    """On a replica, run a batch of the primary's commands that arrived in chunks. O(N)

    The chunks were sent earlier with SHARDIS.ADDPIECE. Otherwise this works like SHARDIS.APPLY.
    Arguments: the total length in bytes, and optionally ORDERED. With ORDERED, keyspace events and
    pub/sub messages are returned instead of published.
    """
    reply_outcome(reply, *ctx.replica.apply_pieces(int(args[1]), is_ordered=len(args) > 2))


@command("SHARDIS.STAGE", arity=3, flags=READS)
def stage(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Load a chunk of a full sync's RDB data into staging databases, which clients can't see. O(N)

    The data arrives as a series of small RDB files, each split into chunks. The arguments are a
    chunk and a flag, which is 1 for a file's last chunk. A file is buffered until it is complete.

    The reply is 1 if loading has paused inside a large value, otherwise 0. To resume loading, send
    an empty chunk with the flag set to 1.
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
    """Serialize a key that another shard needs for the BY or GET of a replicated SORT.

    The result is passed to SHARDIS.USING, which runs the SORT. If the key is large, only the parts
    that the patterns can read are included, such as the hash fields that they name. O(bytes
    returned)

    The arguments are the key, a scratch key name, and the patterns. A trimmed hash is built
    temporarily under the scratch name. That name must hash to another shard, so that it cannot
    clash with a real key here.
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
    """Run a replicated command with temporary copies of other shards' keys. O(N)

        SHARDIS.USING destination argc <command of argc words> <key names> <serialized values>

    The names and values are those of the copied keys. If the command writes to another shard's key,
    `destination` is that key's position in the command. Otherwise it is 0.

    The reply is normally the command's own, with two exceptions:

    - If the command needs more keys, the reply is an array of their names.
    - If it succeeds and `destination` is not 0, the reply is the serialized result. The caller
      stores it in the destination's shard with SHARDIS.RESULT.
    """
    ctx.replica.operands.run(args, reply)


@command("SHARDIS.RESULT", arity=3, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
def store_result(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """On a replica, store the result of a cross-shard command such as SUNIONSTORE. O(N)

    Another shard has computed the result with SHARDIS.USING. The arguments are the destination key
    and that shard's reply. The reply has the form "keyspace-event change-count serialized-value".
    An empty value deletes the key.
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
    """Finish a cross-shard RENAME, by storing the moved value under the target key. O(N)

    Arguments: `target [source] value`. `value` is what SHARDIS.RENAMEFROM returned on the source
    key's shard. If `source` is given, this shard also publishes that key's `rename_from` event.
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
