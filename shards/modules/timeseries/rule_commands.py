"""TS.CREATERULE and TS.DELETERULE, and the internal commands that carry out compaction rules.

peers.py describes how a command reaches a series' source and destinations.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgpack

from protocol.commands import F, Keys, command
from protocol.errors import CommandError, wrong_count
from protocol.numbers import parse_int64
from shards.lane.effects import NO_EVENT
from shards.lane.native_only import native_only
from shards.modules.timeseries import creation, peers
from shards.modules.timeseries.model import AGGREGATORS, NO_KEY, WRONG_TYPE, Links, Rule, error

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context
    from shards.modules.timeseries.view import SeriesView

BOTH: Final = Keys(1, 2, flags="RW update")
WRITES: Final = F.WRITE | F.INTERNAL | F.LINKED  # F.LINKED allows internal commands in an AOF
READS: Final = F.READONLY | F.INTERNAL
CHANGED: Final = Keys(1, flags="RW update")
READ: Final = Keys(1, flags="RO access")


def _open(ctx: Context, key: bytes) -> SeriesView:
    return peers.views().open(ctx, key, write=True)


def _find(ctx: Context, key: bytes) -> SeriesView | None:
    return peers.views().find(ctx, key, write=True)


def _parse_rule(args: list[bytes]) -> Rule:
    if len(args) > 7 or args[3].upper() != b"AGGREGATION":
        raise wrong_count(b"ts.createrule")
    if (duration := parse_int64(args[5])) is None:
        raise error(b"Couldn't parse AGGREGATION")
    if b"," in (name := args[4].lower()):
        raise error(b"CREATERULE requires exactly one aggregation type")
    if not name or name not in AGGREGATORS:
        raise error(b"Unknown aggregation type")
    if duration <= 0:
        raise error(b"bucketDuration must be greater than zero")
    alignment = parse_int64(args[6]) if len(args) == 7 else 0
    if alignment is None or alignment < 0:
        raise error(b"Couldn't parse alignTimestamp")
    return Rule.new(args[2], AGGREGATORS.index(name), duration, alignment)


def _relink(ctx: Context, args: list[bytes], ours: Links, theirs: Links, event: bytes) -> None:
    """Apply the TS.CREATERULE or TS.DELETERULE in `args` to both series, and replicate it.

    `ours` is stored in the rule's source series, and `theirs` in its destination. The two series
    publish the keyspace events `<event>:src` and `<event>:dest`.
    """
    peers.replicate(ctx, args)
    creation.set_links(ctx, args[1], _open(ctx, args[1]), ours.pack())
    ctx.changed(args[1], event + b":src")
    peers.deliver(ctx, [[b"SHARDIS.TS.LINK", args[2], theirs.pack(), event + b":dest"]])


@command("TS.CREATERULE", arity=-6, flags=F.WRITE | F.DENYOOM | F.FAST | F.LINKED, keys=BOTH)
def create_rule(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Aggregate a series' future samples into another. O(rules)"""
    rule, source, destination = _parse_rule(args), args[1], args[2]
    if source == destination:
        raise error(b"the source key and destination key should be different")
    ours = peers.confirmed(ctx, source, Links.unpack(_open(ctx, source).links))
    if ours.source is not None:
        raise error(b"the source key already has a source rule")
    (packed,) = peers.links_of(ctx, [destination])
    if packed in (peers.NO_SERIES, peers.OTHER_TYPE):
        raise CommandError(NO_KEY if packed == peers.NO_SERIES else WRONG_TYPE)
    theirs = peers.confirmed(ctx, destination, Links.unpack(packed))
    if theirs.rules:
        raise error(b"the destination key already has a dst rule")
    if theirs.source is not None:
        raise error(b"the destination key already has a src rule")
    _relink(ctx, args, Links(None, (*ours.rules, rule)), Links(source), b"ts.createrule")
    reply.ok()


@command("TS.DELETERULE", arity=3, flags=F.WRITE | F.FAST | F.LINKED, keys=BOTH)
def delete_rule(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete a compaction rule, but not its destination. O(rules)"""
    stored = Links.unpack(_open(ctx, args[1]).links)
    ours = peers.confirmed(ctx, args[1], stored)
    # A shard port cannot tell that a destination on another shard is gone, and keeps refusing the
    # source. The stale rule must therefore be removable.
    is_remote = ctx.settings.cluster_enabled and not peers.is_here(ctx, args[2])
    if args[2] in ours.destinations:
        others = tuple(rule for rule in ours.rules if rule.destination != args[2])
        _relink(ctx, args, Links(None, others), Links(), b"ts.deleterule")
    elif args[2] in stored.destinations and (is_remote or ctx.replaying or ctx.keyspace.replica):
        peers.replicate(ctx, args)
        creation.set_links(ctx, args[1], _open(ctx, args[1]), ours.pack())
        ctx.changed(args[1], b"ts.deleterule:src")
    else:
        raise error(b"compaction rule does not exist")
    reply.ok()


# The internal commands that a worker sends to coordinate a command on linked series. See
# router/worker/transactions/series_rules.py.


@command("SHARDIS.LINKED", arity=-5, flags=WRITES, keys=CHANGED)
@command("SHARDIS.LINKED_RO", arity=-5, flags=READS, keys=READ)
def linked(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a TS.* command whose compaction rules may involve series on other shards.

    The command cannot access those series. So the caller passes in their compaction sources and
    rules (their *links*), and gets back the writes to run on them:

        SHARDIS.LINKED key count [other-key links ...] command [arg ...]

    The reply is one of:

    - The command's raw reply, if it writes to no other series.
    - [raw reply, key, write, ...], where each write is a command encoded in MessagePack.
    - ["", key, ...], if the caller must retry with the links of these keys.
    """
    peers.run_planned(ctx, args, reply)


@command("SHARDIS.LINKS", arity=2, flags=READS, keys=READ)
def links(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return a series' compaction source and rules (its links), serialized. O(rules)

    A missing key gives NO_SERIES, and a key of another type gives OTHER_TYPE.
    """
    reply.bulk(peers.local_links(ctx, args[1]))


@command("SHARDIS.RULES", arity=-2, flags=READS, keys=Keys(1, -1, flags="RO access"))
def rules(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return each key's compaction destinations (nil if not a series), as MessagePack. O(rules)"""
    found = (peers.views().find(ctx, key) for key in args[1:])
    reply.bulk(msgpack.packb([series and series.destinations for series in found]))


@command("SHARDIS.DELIVER", arity=-3, flags=WRITES, keys=Keys(1, -1, 2, flags="RW update"))
def deliver(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run writes that a command on another series caused through its compaction rules.

    The arguments are pairs of a key and a MessagePack-encoded command, as returned by
    SHARDIS.LINKED.
    """
    for packed in args[2::2]:
        peers.run_output(ctx, msgpack.unpackb(packed))
    reply.ok()


@command("SHARDIS.WINDOWS", arity=-2, flags=READS, keys=Keys(1, -1, flags="RO access"))
@native_only
def windows() -> None:
    """Publish the time range of each series' current compaction bucket to the I/O workers.

    A sample appended within that range changes no other series, so a worker can send it without a
    transaction. The ranges are in shared memory (shards/series_tables/link_windows.pxd). O(keys x
    databases)
    """


@command("SHARDIS.DETACH", arity=2, flags=WRITES, keys=CHANGED)
def detach(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Unlink a series from its compaction source and destinations before a rename. O(rules)

    Reply with the removed links, serialized for SHARDIS.ATTACH, or an empty string if it had none.
    """
    series = _find(ctx, args[1])
    packed = b"" if series is None else series.links
    if series is not None and packed:
        creation.set_links(ctx, args[1], series, b"")
        ctx.notify(args[1], NO_EVENT)
    reply.bulk(packed)


@command("SHARDIS.ATTACH", arity=4, flags=WRITES, keys=CHANGED)
def attach(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reconnect a renamed time series to its compaction source and destinations. O(rules)

    SHARDIS.DETACH disconnected them before the rename. The arguments are the key's new name, its
    old name, and the reply of SHARDIS.DETACH.
    """
    peers.deliver(ctx, peers.renaming_outputs(args[2], args[1], args[3]))
    reply.ok()


# The internal commands that write to a linked series ("outputs" in peers.py). PUT and CUT name the
# source series, and do nothing unless that is still the key's source.


def _destination(ctx: Context, args: list[bytes]) -> SeriesView | None:
    series = _find(ctx, args[1])
    return series if series is not None and series.source == args[2] else None


@command("SHARDIS.TS.PUT", arity=6, flags=WRITES, keys=CHANGED)
def put(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Store a bucket's aggregate in a compaction rule's destination. Costs as much as TS.ADD.

        SHARDIS.TS.PUT destination source timestamp value closed|revised

    `closed` means that the bucket has just ended, and `revised` that an earlier bucket has changed.
    """
    series, is_closed = _destination(ctx, args), args[5] == b"closed"
    if series and series.put(int(args[3]), float(args[4]), may_be_expired=not is_closed):
        peers.log_locally(ctx, args)
        ctx.notify(args[1], b"ts.add:dest" if is_closed else NO_EVENT)
    reply.ok()


@command("SHARDIS.TS.EVENT", arity=3, flags=WRITES, keys=CHANGED)
def event(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Publish the keyspace event of a write to a series, after those of its destinations. O(1)"""
    ctx.notify(args[1], args[2])
    reply.ok()


@command("SHARDIS.TS.CUT", arity=5, flags=WRITES, keys=CHANGED)
def cut(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete a time range from a compaction rule's destination. Costs as much as TS.DEL.

    Arguments: the destination key, the source key, and the first and last timestamp.
    """
    series = _destination(ctx, args)
    if series and series.delete(int(args[3]), int(args[4])):
        peers.log_locally(ctx, [b"TS.DEL", args[1], *args[3:]])
        ctx.notify(args[1], NO_EVENT)
    reply.ok()


@command("SHARDIS.TS.DERIVE", arity=-4, flags=WRITES, keys=CHANGED)
def derive(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Create a destination series for a ts-compaction-policy rule, unless its key exists.

    Arguments: the destination key, the source key, and then the options of TS.CREATE.
    """
    if not ctx.exists(args[1], write=True):
        options, labels = creation.parse_options(args[3:], creation.default_options(ctx))
        series = creation.create(ctx, args[1], options, labels or [])
        creation.set_links(ctx, args[1], series, Links(args[2]).pack())
        ctx.notify(args[1], NO_EVENT)
    reply.ok()


@command("SHARDIS.TS.LINK", arity=4, flags=WRITES, keys=CHANGED)
def link(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Replace a series' stored links to its compaction source and destinations. O(rules)

    Arguments: the series' key, the serialized links, and a keyspace event to publish (empty for
    none).
    """
    if series := _find(ctx, args[1]):
        creation.set_links(ctx, args[1], series, args[2])
        ctx.notify(args[1], args[3] or NO_EVENT)
    reply.ok()


@command("SHARDIS.TS.RENAMED", arity=4, flags=WRITES, keys=CHANGED)
def renamed(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Update a series after another one, linked to it by a compaction rule, was renamed.

    Arguments: the key of the series to update, then the old and new names of the renamed one.
    O(rules)
    """
    _, key, old, new = args
    series = _find(ctx, key)
    if series and old in (before := Links.unpack(series.links)).peers:
        # Drop any rule for the series that the rename overwrote, or it would apply to the new one.
        rules = tuple(
            rule._replace(destination=new) if rule.destination == old else rule
            for rule in before.rules
            if rule.destination != new or old == new
        )
        source = new if before.source == old else before.source
        creation.set_links(ctx, key, series, Links(source, rules).pack())
        ctx.notify(key, NO_EVENT)
    reply.ok()
