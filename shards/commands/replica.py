"""Internal commands with which the replicator applies the primary's data (replication/replica)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from persistence.migration.parcel import pack, set_aside, unpack
from persistence.rdb.dump import as_restore
from protocol.commands import F, Keys, command
from protocol.errors import NO_SUCH_KEY, CommandError
from shards.commands.internal import logged_as_values
from shards.lane.context import NeedKeys

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

SINCE = "7.2.0"
READS: Final = F.READONLY | F.INTERNAL
WRITES: Final = F.WRITE | F.INTERNAL


@command("SHARDIS.APPLY", arity=2, flags=WRITES)
def apply(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a part of a round. Returns the exported replies, then (command, error) pairs. O(N)"""
    reply.bulks(ctx.replica.apply(args[1]))


@command("SHARDIS.ADDPIECE", arity=3, flags=WRITES)
def add_piece(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Receive a piece of a large part: its offset and its bytes. O(N)"""
    ctx.replica.add_piece(int(args[1]), args[2])
    reply.ok()


@command("SHARDIS.APPLYPIECES", arity=2, flags=WRITES)
def apply_pieces(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Like SHARDIS.APPLY, for the part of this length that was sent in pieces. O(N)"""
    reply.bulks(ctx.replica.apply_pieces(int(args[1])))


@command("SHARDIS.STAGE", arity=3, flags=READS)
def stage(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Load a piece of an RDB file beside the dataset: piece, and 1 if it is the last. O(N)"""
    ctx.replica.stage(args[1], is_last=args[2] == b"1")
    reply.ok()


@command("SHARDIS.PACK", arity=2, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def pack_key(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Serialize a key for SHARDIS.USING; a missing key gives an empty string. O(N)"""
    reply.bulk(pack(ctx, args[1]))


@command("SHARDIS.USING", arity=-3, flags=WRITES)
def using(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a command with copies of other shards' keys: argc, command, keys, their values. O(N)

    Returns the command's reply, or an array of further keys that it needs.
    """
    end = 2 + int(args[1])
    middle = (end + len(args)) // 2
    copies = dict(zip(args[end:middle], args[middle:], strict=True))
    importing = set_aside(ctx, copies)
    ctx.runner.lend(copies)
    try:
        for key, parcel in copies.items():
            unpack(ctx, key, parcel)
        with logged_as_values(ctx):
            ctx.runner.run_arguments(args[2:end], reply)
    except NeedKeys as needed:
        reply.bulks(needed.keys)
    finally:
        for key in copies:
            unpack(ctx, key, importing.get(key, b""))
        ctx.runner.end_loan()


@command("SHARDIS.RENAMEFROM", arity=2, flags=WRITES, keys=Keys(1, flags="RW ACCESS DELETE"))
def rename_from(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete the source of a RENAME and return it serialized. O(N)"""
    parcel = pack(ctx, args[1])
    if not ctx.delete(args[1]):
        raise CommandError(NO_SUCH_KEY)
    ctx.propagate([b"DEL", args[1]])
    ctx.notify(args[1], b"rename_from")
    reply.bulk(parcel)


@command("SHARDIS.RENAMETO", arity=3, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
def rename_to(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Store the reply of SHARDIS.RENAMEFROM under the new name. O(N)"""
    ctx.clear(args[1])
    unpack(ctx, args[1], args[2])
    if ctx.logs:
        ctx.propagate(as_restore(ctx, args[1]))
    ctx.changed(args[1], b"rename_to")
    reply.ok()
