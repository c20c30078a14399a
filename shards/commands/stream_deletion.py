"""XDELEX and XACKDEL. They are logged as the XACKs and the XDEL that they amount to."""

from __future__ import annotations

from typing import TYPE_CHECKING

from protocol.commands import F, Keys, command
from protocol.errors import SYNTAX, CommandError
from shards.arguments.fields import positive
from shards.arguments.options import word
from shards.commands.stream import DELETE, shown, strict_id
from shards.commands.stream_references import POLICIES, References
from shards.lane.effects import GROUP_STATE
from shards.views.stream import StreamView

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

# Replies for each ID
NOT_FOUND = -1
DELETED = 1
STILL_REFERENCED = 2


def parse_deletion(args: list[bytes], at: int) -> tuple[bytes, list[bytes]]:
    """The policy and the IDs, which come in either order. Raises CommandError."""
    policy = b""
    ids: list[bytes] = []
    while at < len(args):
        option = word(args[at])
        if option in POLICIES and not policy:
            policy = option
        elif option == b"IDS" and at + 1 < len(args):
            count = positive(args[at + 1], b"ERR Number of IDs must be a positive integer")
            ids = args[at + 2 : at + 2 + count]
            if len(ids) < count:
                raise CommandError(b"ERR The `numids` parameter must match the number of arguments")
            at += 1 + count
        else:
            raise CommandError(SYNTAX)
        at += 1
    return policy or b"KEEPREF", ids


def delete_entries(ctx: Context, args: list[bytes], reply: Reply, group: bytes | None) -> None:
    """With a group, only entries that are pending in it are acknowledged and deleted."""
    key = args[1]
    view = StreamView.open(ctx, key, write=True)
    policy, words = parse_deletion(args, 2 if group is None else 3)
    if view is None or (group is not None and not view.has_group(group)):
        reply.array(len(words))
        for _ in words:
            reply.integer(NOT_FOUND)
        return
    ids = [strict_id(text) for text in words]

    references = References(view, policy)
    deleted = []
    reply.array(len(ids))
    for id in ids:
        if group is not None and not references.acknowledge(group, id):
            reply.integer(NOT_FOUND)
        elif not references.release(id):
            reply.integer(STILL_REFERENCED)
        elif view.delete([id]):
            deleted.append(id)
            reply.integer(DELETED)
        else:
            reply.integer(NOT_FOUND if group is None else DELETED)
    for name, acknowledged in references.acknowledged.items():
        ctx.propagate([b"XACK", key, name, *map(shown, acknowledged)])
        ctx.changed(key, GROUP_STATE, len(acknowledged))
    if deleted:
        ctx.propagate([b"XDEL", key, *map(shown, deleted)])
        ctx.changed(key, b"xdel", len(deleted))


@command("XDELEX", arity=-5, flags=F.WRITE | F.FAST, keys=DELETE, group="stream")
def xdelex(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete entries, with a policy for the groups that refer to them. O(groups) for each."""
    delete_entries(ctx, args, reply, None)


@command(
    "XACKDEL",
    arity=-6,
    flags=F.WRITE | F.FAST,
    keys=Keys(1, flags="RW update delete"),
    group="stream",
)
def xackdel(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Acknowledge entries in a group and delete them. O(groups) for each."""
    delete_entries(ctx, args, reply, args[2])
