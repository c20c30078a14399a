"""Implements the commands that work on the keys of one slot. A cluster node has only database 0."""

from __future__ import annotations

from itertools import batched
from typing import TYPE_CHECKING

from protocol.commands import F, Keys, Request, Response, command
from protocol.errors import CLUSTER_DISABLED, NOT_INTEGER, CommandError
from protocol.numbers import parse_int64
from protocol.settings.key_groups import KeyGroups
from protocol.slots import SLOTS, active_groups, key_slot, keys_outside, mask_of
from protocol.strategies import FanOut
from shards.commands.propagation import UNLINK_KEYS_MAX

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context


GIVES = 2
"""Marks a slot in `Context.own_slots` that is migrating to another shard key by key."""
TAKES = 3
"""Marks a slot in `Context.own_slots` that is being imported from another shard key by key."""
ASKS_OWNER = FanOut(Response.DEFAULT, Request.DEFAULT, slot_at=2)


def number(argument: bytes) -> int:
    value = parse_int64(argument)
    if value is None:
        raise CommandError(NOT_INTEGER)
    return value


@command(
    "CLUSTER|COUNTKEYSINSLOT",
    arity=3,
    flags=F.STALE,
    cross=ASKS_OWNER,
)
def count_keys_in_slot(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Count the keys of a slot. O(1)."""
    if not ctx.settings.cluster_enabled:
        raise CommandError(CLUSTER_DISABLED)
    slot = number(args[2])
    if not 0 <= slot < SLOTS:
        raise CommandError(b"ERR Invalid slot")
    reply.integer(ctx.keyspace.slot_size(0, slot))


@command(
    "CLUSTER|GETKEYSINSLOT",
    arity=4,
    flags=F.STALE,
    tips=("nondeterministic_output",),
    cross=ASKS_OWNER,
)
def get_keys_in_slot(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return up to N keys of a slot. O(N)."""
    if not ctx.settings.cluster_enabled:
        raise CommandError(CLUSTER_DISABLED)
    slot, count = number(args[2]), number(args[3])
    if not 0 <= slot < SLOTS or count < 0:
        raise CommandError(b"ERR Invalid slot or number of keys")
    reply.bulks(ctx.keyspace.slot_keys(0, slot, min(count, ctx.keyspace.slot_size(0, slot))))


@command("SHARDIS.HOME", arity=2, flags=F.READONLY | F.INTERNAL, keys=Keys(1, flags="RO"))
def home(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply 1 if this shard should serve the key, or 0 if it has migrated away. O(1)

    As with Redis's ASK redirection, a key counts as migrated if it is missing here and its slot is
    moving to another shard. The caller must have locked the key, so that the answer stays valid.
    """
    slots = ctx.own_slots
    has_gone = (
        slots is not None
        and ctx.database == 0  # only keys of database 0 migrate
        and slots[key_slot(args[1])] == GIVES
        and ctx.type(args[1], counted=False) is None
    )
    if has_gone and ctx.effects.replicates:
        # If the key has only just expired, replicas must get its DEL before the command. Keep the
        # command on this shard, so that both are propagated in order.
        expired = ctx.keyspace.expired
        ctx.meet(args[1])
        has_gone = ctx.keyspace.expired == expired
    reply.integer(not has_gone)


@command("SHARDIS.TRIMSLOTS", arity=-3, flags=F.WRITE | F.INTERNAL)
def trim_slots(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete all keys in the given slot ranges, as this replica's primary has done. O(keys)

    Arguments: the first and last slot of each range.
    """
    ends = [number(end) for end in args[1:]]
    slots = {slot for at in range(1, len(ends), 2) for slot in range(ends[at - 1], ends[at] + 1)}
    kept = mask_of(set(range(SLOTS)) - slots) if active_groups() else None
    keyspace = ctx.keyspace
    for database in filter(keyspace.size, range(ctx.databases)):
        # The primary's slot numbers ignore our key groups (rules that map a key prefix to a slot).
        # If there are any groups, the keys to delete may therefore be in any of our slots.
        for slot in slots if kept is None else range(SLOTS):
            if ctx.own_slots is not None and not ctx.own_slots[slot]:
                continue
            keys = keyspace.slot_keys(database, slot, keyspace.slot_size(database, slot))
            if kept is not None:
                keys = keys_outside(keys, KeyGroups(), kept)
            for some in batched(keys, UNLINK_KEYS_MAX, strict=False):
                ctx.propagate([b"UNLINK", *some], database)
            for key in keys:
                ctx.delete(key, database)
                ctx.changed(key, b"del", database=database)
    reply.ok()
