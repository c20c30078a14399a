"""Stream commands, including consumer groups."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from protocol.commands import F, Keys, command
from protocol.errors import (
    NO_SUCH_KEY,
    SYNTAX,
    CommandError,
    bad_subcommand,
    quoted,
    unknown_subcommand,
)
from protocol.introspection.help import help_reply
from protocol.reply import Reply
from protocol.strategies import PerStream
from shards.arguments.options import INT64_MAX, int64, word
from shards.commands.stream_producers import Producers
from shards.lane.effects import GROUP_STATE
from shards.lane.native_only import native_only
from shards.views.stream import HIGHEST, LOWEST, StreamView, interval_start, read_id, strict_id

if TYPE_CHECKING:
    from shards.lane.context import Context
    from shards.views.stream import StreamId

UINT64_MAX = (1 << 64) - 1
READ_UNKNOWN = -1  # a group's entries_read when it is unknown
ROUNDS_WITHOUT_CLAIM = 10  # XAUTOCLAIM scans at most this many times COUNT entries
CLAIM_COUNT = 100
CLAIM_COUNT_MAX = INT64_MAX // 16
INFO_ENTRIES = 10
NO_OWNER = b""  # the consumer that holds the entries which XNACK has released
RELEASED_AGE_MS = 1 << 40
"""A released entry counts as delivered 35 years earlier. So it is idle, yet keeps its turn."""


def released_ms(now_ms: int) -> int:
    return max(now_ms - RELEASED_AGE_MS, 0)


def has_released(view: StreamView, group: bytes, now_ms: int) -> bool:
    entries = view.pending_range(group, idle_since_ms=released_ms(now_ms))
    return any(owner == NO_OWNER for _, owner, _, _ in entries)


NO_KEY_FOR_GROUP = (
    b"ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to "
    b"use the MKSTREAM option to create an empty stream automatically."
)
NEW_WITHOUT_GROUP = (
    b"ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> "
    b"<consumer> option."
)
BUSY_GROUP = b"BUSYGROUP Consumer Group name already exists"

READ = Keys(1, flags="RO access")
UPDATE = Keys(1, flags="RW update")
DELETE = Keys(1, flags="RW delete")


# IDs


def text(argument: bytes) -> bytes:
    """Truncate an argument at its first NUL, as a C string would be."""
    return argument.partition(b"\0")[0]


def following(id: StreamId) -> StreamId:
    """Return the stream ID right after `id`. The highest ID wraps around to the lowest."""
    ms, sequence = id
    if sequence < UINT64_MAX:
        return ms, sequence + 1
    return (ms + 1, 0) if ms < UINT64_MAX else LOWEST


def shown(id: StreamId) -> bytes:
    return b"%d-%d" % id


# Adding and trimming


@command(
    "XADD",
    arity=-5,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    keys=replace(UPDATE, notes="UPDATE instead of INSERT because of the optional trimming feature"),
    tips=("nondeterministic_output",),
)
@native_only
def xadd() -> None:
    """Append an entry to a stream. O(1), and O(N) for N entries that are trimmed."""


@command(
    "XTRIM",
    arity=-4,
    flags=F.WRITE,
    keys=DELETE,
    tips=("nondeterministic_output",),
)
@native_only
def xtrim() -> None:
    """Delete the oldest entries of a stream. O(N) for N entries deleted."""


@command(
    "XDEL",
    arity=-3,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=DELETE,
)
@native_only
def xdel() -> None:
    """Delete entries of a stream by their ids. O(1) for each."""


@command("XDELEX", arity=-5, flags=F.WRITE | F.FAST, keys=DELETE, group="stream")
@native_only
def xdelex() -> None:
    """Delete stream entries, with a choice of how to treat consumer groups' references to them.

    O(consumer groups) per entry.
    """


@command(
    "XACKDEL",
    arity=-6,
    flags=F.WRITE | F.FAST,
    keys=Keys(1, flags="RW update delete"),
    group="stream",
)
@native_only
def xackdel() -> None:
    """Acknowledge stream entries in a consumer group, and delete them. O(groups) per entry."""


@command(
    "XSETID",
    arity=-3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=UPDATE,
)
@native_only
def xsetid() -> None:
    """Set a stream's last ID, and optionally its entries-added and max-deleted ID. O(1)."""


# Reading


@command(
    "XLEN",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, flags="RO"),
)
@native_only
def xlen() -> None:
    """Return how many entries a stream has, 0 for a missing key. O(1)."""


@command(
    "XRANGE",
    arity=-4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def xrange() -> None:
    """Return the entries of a stream between two ids. O(log(S) + N) for N entries out of S."""


@command(
    "XREVRANGE",
    arity=-4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def xrevrange() -> None:
    """Return the entries between two ids, the last one first. O(log(S) + N) for N out of S."""


@command(
    "XREAD",
    arity=-4,
    flags=F.READONLY | F.BLOCKING,
    keys=Keys(1, -1, keyword="STREAMS", limit=2, flags="RO access"),
    cross=PerStream(),
)
@native_only
def xread() -> None:
    """Return the entries of streams after given ids. O(log(S) + N) for N entries out of S."""


# Consumer groups


def no_group(key: bytes, group: bytes, where: bytes = b"") -> CommandError:
    return CommandError(
        b"NOGROUP No such key '%s' or consumer group '%s'%s" % (quoted(key), quoted(group), where)
    )


def open_group(ctx: Context, key: bytes, group: bytes, *, write: bool = False) -> StreamView:
    """Open a stream, raising CommandError unless both it and the group exist."""
    view = StreamView.open(ctx, key, write=write)
    if view is None or not view.has_group(group):
        raise no_group(key, group)
    return view


def see_consumer(ctx: Context, view: StreamView, key: bytes, group: bytes, name: bytes) -> bool:
    """Update a consumer's seen time, creating the consumer if needed. Return whether it is new.

    A claimed entry is propagated as an XCLAIM, which creates the consumer too. If a new consumer
    claims none, the caller must call `log_consumer`.
    """
    if is_new := view.see_consumer(group, name, ctx.now_ms):
        ctx.propagate_nothing()
        ctx.changed(key, b"xgroup-createconsumer")
    return is_new


def log_consumer(ctx: Context, key: bytes, group: bytes, name: bytes) -> None:
    ctx.propagate([b"XGROUP", b"CREATECONSUMER", key, group, name])


def log_claim(
    ctx: Context,
    view: StreamView,
    key: bytes,
    group: bytes,
    consumer: bytes,
    id: StreamId,
    delivered_ms: int,
    deliveries: int,
) -> None:
    """Propagate a pending entry's owner, delivery time and delivery count as an XCLAIM.

    That XCLAIM is idempotent. If the entry has been deleted from the stream, it removes the entry
    from the PEL instead.
    """
    if not ctx.logs:
        return  # building the command costs more than the claim
    last = view.group_position(group)[0]
    ctx.propagate(
        [
            *(b"XCLAIM", key, group, consumer, b"0", shown(id), b"TIME", b"%d" % delivered_ms),
            *(b"RETRYCOUNT", b"%d" % deliveries, b"FORCE", b"JUSTID", b"LASTID", shown(last)),
        ]
    )


def log_position(ctx: Context, view: StreamView, key: bytes, group: bytes) -> None:
    last, read = view.group_position(group)
    ctx.propagate([b"XGROUP", b"SETID", key, group, shown(last), b"ENTRIESREAD", b"%d" % read])


@command(
    "XREADGROUP",
    arity=-7,
    flags=F.WRITE | F.BLOCKING,
    keys=Keys(4, -1, keyword="STREAMS", limit=2, flags="RO access"),
    cross=PerStream(),
)
@native_only
def xreadgroup() -> None:
    """Read a group's new entries, or a consumer's pending ones.

    O(N log(P)) for N entries, with P pending.
    """


@command(
    "XACK",
    arity=-4,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=UPDATE,
)
@native_only
def xack() -> None:
    """Acknowledge entries, removing them from the PEL. O(log(P)) for each, with P pending."""


@command(
    "XPENDING",
    arity=-3,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output",),
)
@native_only
def xpending() -> None:
    """Return a consumer group's pending entries, or a summary of them.

    O(log(P) + N) to return N of P pending entries.
    """


@dataclass(slots=True)
class Claim:
    """The parsed options of XCLAIM."""

    delivered_ms: int | None = None  # from IDLE or TIME; None means now
    deliveries: int = -1  # RETRYCOUNT; if negative, the count is incremented unless JUSTID
    force: bool = False
    only_ids: bool = False  # JUSTID
    last_id: StreamId = LOWEST


def parse_claim(ctx: Context, args: list[bytes], index: int) -> Claim:
    found = Claim()
    while index < len(args):
        option, more = word(args[index]), len(args) - 1 - index
        if option == b"FORCE":
            found.force = True
        elif option == b"JUSTID":
            found.only_ids = True
        elif option in (b"IDLE", b"TIME", b"RETRYCOUNT") and more:
            index += 1
            value = int64(args[index], b"ERR Invalid %s option argument for XCLAIM" % option)
            if option == b"RETRYCOUNT":
                found.deliveries = value
            else:
                found.delivered_ms = ctx.now_ms - value if option == b"IDLE" else value
        elif option == b"LASTID" and more:
            index += 1
            found.last_id = strict_id(args[index])
        else:
            raise CommandError(b"ERR Unrecognized XCLAIM option '%s'" % quoted(args[index]))
        index += 1
    if found.delivered_ms is not None and not 0 <= found.delivered_ms <= ctx.now_ms:
        found.delivered_ms = None
    return found


@command(
    "XCLAIM",
    arity=-6,
    flags=F.WRITE | F.FAST,
    keys=UPDATE,
    tips=("nondeterministic_output",),
)
def xclaim(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Claim pending entries from other consumers. O(log(P)) for each, with P pending."""
    key, group, consumer = args[1:4]
    view = open_group(ctx, key, group)
    idle_ms = int64(args[4], b"ERR Invalid min-idle-time argument for XCLAIM")
    ids: list[StreamId] = []
    for arg in args[5:]:
        id = read_id(arg)
        if id is None:
            break
        ids.append(id)
    claim = parse_claim(ctx, args, 5 + len(ids))

    last, read = view.group_position(group)
    moved = claim.last_id > last
    # XREADGROUP is propagated as one XCLAIM per entry, which lacks the group's entries-read
    # counter. Recognize such an XCLAIM on replay, and advance the counter as the read did.
    is_read = ctx.replaying and claim.deliveries == 1 and ids == [claim.last_id]
    if moved and not (is_read and view.advance_group(group, claim.last_id)):
        view.set_group(group, claim.last_id, read)
    is_new = see_consumer(ctx, view, key, group, consumer)
    body = Reply(reply.resp)
    claimed = changed = 0
    for id in ids:
        pending = view.pending_at(group, id)
        if not view.has(id):
            if pending is not None:
                log_claim(ctx, view, key, group, pending[0], id, pending[1], pending[2])
                view.acknowledge(group, [id])
                moved = False  # the propagated claim includes LASTID
                changed += 1
            continue
        if pending is None and not claim.force:
            continue
        if pending is not None and ctx.now_ms - pending[1] < idle_ms and idle_ms > 0:
            continue
        deliveries = claim.deliveries
        if deliveries < 0:
            # An entry that was not pending counts as delivered once.
            deliveries = min(
                (1 if pending is None else pending[2]) + (not claim.only_ids), INT64_MAX
            )
        take(ctx, view, body, key, group, consumer, id, claim, deliveries)
        claimed += 1
        moved = False  # the propagated claim includes LASTID
    if moved:
        log_position(ctx, view, key, group)
        changed += 1
    if is_new and not claimed:
        log_consumer(ctx, key, group, consumer)
    ctx.changed(key, GROUP_STATE, claimed + changed)
    reply.array(claimed)
    reply.raw(body.take())


def take(
    ctx: Context,
    view: StreamView,
    reply: Reply,
    key: bytes,
    group: bytes,
    consumer: bytes,
    id: StreamId,
    claim: Claim,
    deliveries: int,
) -> None:
    """Assign an existing entry to a consumer, add it to the reply and propagate the claim.

    `claim` holds the command's options, and `deliveries` is the entry's new delivery count.
    """
    delivered_ms = ctx.now_ms if claim.delivered_ms is None else claim.delivered_ms
    view.claim(group, consumer, id, delivered_ms, deliveries, ctx.now_ms)
    if claim.only_ids:
        reply.bulk(shown(id))
    else:
        view.reply_one(reply, id, id)
    log_claim(ctx, view, key, group, consumer, id, delivered_ms, deliveries)


def autoclaim_options(args: list[bytes]) -> tuple[int, StreamId, int, Claim]:
    """Parse XAUTOCLAIM's minimum idle time, start ID, count and claim options."""
    idle_ms = int64(args[4], b"ERR Invalid min-idle-time argument for XAUTOCLAIM")
    start = interval_start(args[5])
    count = CLAIM_COUNT
    claim = Claim()
    index = 6
    while index < len(args):
        option = word(args[index])
        if option == b"COUNT" and index + 1 < len(args):
            index += 1
            count = int64(args[index], b"ERR COUNT must be > 0")
            if not 1 <= count <= CLAIM_COUNT_MAX:
                raise CommandError(b"ERR COUNT must be > 0")
        elif option == b"JUSTID":
            claim.only_ids = True
        else:
            raise CommandError(SYNTAX)
        index += 1
    return idle_ms, start, count, claim


@command(
    "XAUTOCLAIM",
    arity=-6,
    flags=F.WRITE | F.FAST,
    keys=DELETE,
    tips=("nondeterministic_output",),
)
def xautoclaim(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Claim idle pending entries, starting at an ID. O(COUNT * log(P)), with P pending."""
    key, group, consumer = args[1:4]
    try:
        idle_ms, start, count, claim = autoclaim_options(args)
    except CommandError:
        ctx.exists(key, touch=True)  # Redis looks up the key first, and counts the lookup
        raise
    view = open_group(ctx, key, group)

    is_new = see_consumer(ctx, view, key, group, consumer)
    body = Reply(reply.resp)
    deleted: list[bytes] = []
    claimed = 0
    rounds = count * ROUNDS_WITHOUT_CLAIM
    id = view.next_pending(group, start)
    while id is not None and rounds and claimed + len(deleted) < count:
        rounds -= 1
        pending = view.pending_at(group, id)
        assert pending is not None
        if not view.has(id):
            log_claim(ctx, view, key, group, pending[0], id, pending[1], pending[2])
            view.acknowledge(group, [id])
            deleted.append(shown(id))
        elif idle_ms <= 0 or ctx.now_ms - pending[1] >= idle_ms:
            deliveries = min(pending[2] + (not claim.only_ids), INT64_MAX)
            take(ctx, view, body, key, group, consumer, id, claim, deliveries)
            claimed += 1
        id = None if id == HIGHEST else view.next_pending(group, following(id))
    if is_new and not claimed:
        log_consumer(ctx, key, group, consumer)
    ctx.changed(key, GROUP_STATE, claimed + len(deleted))
    reply.array(3)
    reply.bulk(shown(LOWEST if id is None else id))
    reply.array(claimed)
    reply.raw(body.take())
    reply.bulks(deleted)


# XGROUP

GROUP_HELP = (
    b"CREATE <key> <groupname> <id|$> [option]",
    b"    Create a consumer group that reads entries after the given ID. Options are:",
    b"    * MKSTREAM",
    b"      Create an empty stream if the key does not exist.",
    b"    * ENTRIESREAD entries_read",
    b"      Set the group's entries-read counter (internal use).",
    b"CREATECONSUMER <key> <groupname> <consumer>",
    b"    Create a consumer in a group.",
    b"DELCONSUMER <key> <groupname> <consumer>",
    b"    Remove a consumer and its pending entries.",
    b"DESTROY <key> <groupname>",
    b"    Remove a group.",
    b"SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    b"    Set a group's last delivered ID and its entries-read counter.",
)


def group_options(args: list[bytes], creating: bool) -> tuple[bool, int]:
    """Parse the options of XGROUP CREATE (if `creating`) or XGROUP SETID. Raises CommandError.

    Return whether MKSTREAM was given, and the value of ENTRIESREAD (by default READ_UNKNOWN).
    """
    make, read = False, READ_UNKNOWN
    index = 5
    while index < len(args):
        option = word(args[index])
        if creating and option == b"MKSTREAM":
            make = True
        elif option == b"ENTRIESREAD" and index + 1 < len(args):
            index += 1
            read = int64(args[index])
            if read < 0 and read != READ_UNKNOWN:
                raise CommandError(b"ERR value for ENTRIESREAD must be positive or -1")
        else:
            raise bad_subcommand(args)
        index += 1
    return make, read


def stream_of_group(ctx: Context, args: list[bytes], *, must_exist: bool = True) -> StreamView:
    """Open the stream that an XGROUP subcommand names, for writing.

    Raises CommandError if the stream is missing or, with `must_exist`, if the group is.
    """
    view = StreamView.open(ctx, args[2], write=True)
    if view is None:
        raise CommandError(NO_KEY_FOR_GROUP)
    if must_exist and not view.has_group(args[3]):
        raise unknown_group(args)
    return view


def unknown_group(args: list[bytes]) -> CommandError:
    return CommandError(
        b"NOGROUP No such consumer group '%s' for key name '%s'"
        % (quoted(args[3]), quoted(args[2]))
    )


@command("XGROUP", arity=-2)
def xgroup(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown XGROUP subcommand."""
    raise unknown_subcommand(args)


@command(
    "XGROUP|HELP",
    arity=2,
    flags=F.LOADING | F.STALE,
)
def xgroup_help(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe the subcommands of XGROUP. O(1)."""
    help_reply(reply, b"XGROUP", GROUP_HELP)


@command(
    "XGROUP|CREATE",
    arity=-5,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=Keys(2, flags="RW insert"),
)
def xgroup_create(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Create a consumer group. O(1)."""
    make, read = group_options(args, creating=True)
    key, name = args[2], args[3]
    view = StreamView.open(ctx, key, write=True)
    if view is None and not make:
        raise CommandError(NO_KEY_FOR_GROUP)
    if len(args) > 8:
        raise bad_subcommand(args)
    last = LOWEST if view is None else view.last_id
    id = last if text(args[4]) == b"$" else strict_id(args[4])
    if view is None:
        view = StreamView.open(ctx, key, create=True)
        assert view is not None
    elif view.has_group(name):
        raise CommandError(BUSY_GROUP)
    view.add_group(name, id, read)
    ctx.changed(key, b"xgroup-create")
    reply.ok()


@command(
    "XGROUP|SETID",
    arity=-5,
    flags=F.WRITE,
    verbatim=True,
    keys=Keys(2, flags="RW update"),
)
@native_only
def xgroup_setid() -> None:
    """Set the last id that a group has read. O(1)."""


@command(
    "XGROUP|DESTROY",
    arity=4,
    flags=F.WRITE,
    verbatim=True,
    keys=Keys(2, flags="RW delete"),
)
def xgroup_destroy(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Remove a group. O(N) for its N pending entries."""
    removed = stream_of_group(ctx, args, must_exist=False).remove_group(args[3])
    ctx.changed(args[2], b"xgroup-destroy", int(removed))
    reply.integer(int(removed))


@command(
    "XGROUP|CREATECONSUMER",
    arity=5,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=Keys(2, flags="RW insert"),
)
def xgroup_createconsumer(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Create a consumer of a group. O(1)."""
    created = stream_of_group(ctx, args).add_consumer(args[3], args[4], ctx.now_ms)
    ctx.changed(args[2], b"xgroup-createconsumer", int(created))
    reply.integer(int(created))


@command(
    "XGROUP|DELCONSUMER",
    arity=5,
    flags=F.WRITE,
    verbatim=True,
    keys=Keys(2, flags="RW delete"),
)
def xgroup_delconsumer(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete a consumer and its pending entries. O(N) for N pending entries."""
    view, group, name = stream_of_group(ctx, args), args[3], args[4]
    if name == NO_OWNER and not ctx.replaying and has_released(view, group, ctx.now_ms):
        # Redis has no such consumer, so a cleanup of idle ones must not take its entries.
        reply.integer(0)
        return
    pending = view.remove_consumer(group, name)
    if pending is not None:
        ctx.changed(args[2], b"xgroup-delconsumer")
    reply.integer(pending or 0)


# XINFO

INFO_HELP = (
    b"CONSUMERS <key> <groupname>",
    b"    List the consumers of a group.",
    b"GROUPS <key>",
    b"    List the groups of a stream.",
    b"STREAM <key> [FULL [COUNT <count>]",
    b"    Describe a stream.",
)


@command("XINFO", arity=-2)
def xinfo(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown XINFO subcommand."""
    raise unknown_subcommand(args)


@command(
    "XINFO|HELP",
    arity=2,
    flags=F.LOADING | F.STALE,
)
def xinfo_help(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe the subcommands of XINFO. O(1)."""
    help_reply(reply, b"XINFO", INFO_HELP)


def existing(ctx: Context, key: bytes) -> StreamView:
    view = StreamView.open(ctx, key)
    if view is None:
        raise CommandError(NO_SUCH_KEY)
    return view


def integer_or_null(reply: Reply, value: int | None) -> None:
    if value is None:
        reply.null()
    else:
        reply.integer(value)


@command(
    "XINFO|CONSUMERS",
    arity=4,
    flags=F.READONLY,
    keys=Keys(2, flags="RO access"),
    tips=("nondeterministic_output",),
)
def xinfo_consumers(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """List the consumers of a group. O(N) for N consumers."""
    view = existing(ctx, args[2])
    if not view.has_group(args[3]):
        raise CommandError(
            b"NOGROUP No such consumer group '%s' for key name '%s'"
            % (quoted(args[3]), quoted(args[2]))
        )
    consumers = view.consumers(args[3])
    reply.array(len(consumers))
    for name, pending, seen_ms, active_ms in consumers:
        reply.map(4)
        reply.bulk(b"name")
        reply.bulk(name)
        reply.bulk(b"pending")
        reply.integer(pending)
        reply.bulk(b"idle")
        reply.integer(max(ctx.now_ms - seen_ms, 0))
        reply.bulk(b"inactive")
        reply.integer(-1 if active_ms == -1 else max(ctx.now_ms - active_ms, 0))


@command(
    "XINFO|GROUPS",
    arity=3,
    flags=F.READONLY,
    keys=Keys(2, flags="RO access"),
)
def xinfo_groups(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """List the groups of a stream. O(N) for N groups."""
    groups = existing(ctx, args[2]).groups()
    reply.array(len(groups))
    for name, consumers, pending, last, read, lag in groups:
        reply.map(6)
        reply.bulk(b"name")
        reply.bulk(name)
        reply.bulk(b"consumers")
        reply.integer(consumers)
        reply.bulk(b"pending")
        reply.integer(pending)
        reply.bulk(b"last-delivered-id")
        reply.bulk(shown(last))
        reply.bulk(b"entries-read")
        integer_or_null(reply, read)
        reply.bulk(b"lag")
        integer_or_null(reply, lag)


@command(
    "XINFO|STREAM",
    arity=-3,
    flags=F.READONLY,
    keys=Keys(2, flags="RO access"),
)
def xinfo_stream(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe a stream. O(1), or with FULL, O(N) for N items returned."""
    view = existing(ctx, args[2])
    full = len(args) > 3
    count = INFO_ENTRIES
    if full:
        if len(args) not in (4, 6) or word(args[3]) != b"FULL":
            raise bad_subcommand(args)
        if len(args) == 6:
            if word(args[4]) != b"COUNT":
                raise bad_subcommand(args)
            count = int64(args[5])
            if count < 0:
                count = INFO_ENTRIES

    producers = Producers(ctx, view, args[2]).describe()
    reply.map((9 if full else 10) + len(producers))
    reply.bulk(b"length")
    reply.integer(view.length)
    reply.bulk(b"radix-tree-keys")
    reply.integer(view.nodes)
    reply.bulk(b"radix-tree-nodes")
    reply.integer(view.tree_nodes)
    reply.bulk(b"last-generated-id")
    reply.bulk(shown(view.last_id))
    reply.bulk(b"max-deleted-entry-id")
    reply.bulk(shown(view.max_deleted_id))
    reply.bulk(b"entries-added")
    reply.integer(signed(view.entries_added))
    reply.bulk(b"recorded-first-entry-id")
    reply.bulk(shown(view.first_id))
    for field, number in producers.items():
        reply.bulk(field)
        reply.integer(number)
    if full:
        reply.bulk(b"entries")
        view.reply_range(reply, LOWEST, HIGHEST, count)
        reply.bulk(b"groups")
        groups = view.groups()
        reply.array(len(groups))
        for group in groups:
            reply_full_group(view, reply, group, count)
        return
    reply.bulk(b"groups")
    reply.integer(view.group_count)
    for title, reverse in ((b"first-entry", False), (b"last-entry", True)):
        reply.bulk(title)
        if not view.reply_one(reply, reverse=reverse):
            reply.null()


def signed(value: int) -> int:
    """Convert an unsigned 64-bit counter to the signed value that an integer reply shows."""
    return value - (1 << 64) if value > INT64_MAX else value


def reply_full_group(
    view: StreamView,
    reply: Reply,
    group: tuple[bytes, int, int, StreamId, int | None, int | None],
    count: int,
) -> None:
    name, _, pending, last, read, lag = group
    reply.map(7)
    reply.bulk(b"name")
    reply.bulk(name)
    reply.bulk(b"last-delivered-id")
    reply.bulk(shown(last))
    reply.bulk(b"entries-read")
    integer_or_null(reply, read)
    reply.bulk(b"lag")
    integer_or_null(reply, lag)
    reply.bulk(b"pel-count")
    reply.integer(pending)
    reply.bulk(b"pending")
    found = view.pending_range(name, count=count)
    reply.array(len(found))
    for id, owner, delivered_ms, deliveries in found:
        reply.array(4)
        reply.bulk(shown(id))
        reply.bulk(owner)
        reply.integer(delivered_ms)
        reply.integer(signed(deliveries))
    reply.bulk(b"consumers")
    consumers = view.consumers(name)
    reply.array(len(consumers))
    for consumer, pending, seen_ms, active_ms in consumers:
        reply.map(5)
        reply.bulk(b"name")
        reply.bulk(consumer)
        reply.bulk(b"seen-time")
        reply.integer(seen_ms)
        reply.bulk(b"active-time")
        reply.integer(active_ms)
        reply.bulk(b"pel-count")
        reply.integer(pending)
        reply.bulk(b"pending")
        found = view.pending_range(name, consumer, count=count)
        reply.array(len(found))
        for id, _, delivered_ms, deliveries in found:
            reply.array(3)
            reply.bulk(shown(id))
            reply.integer(delivered_ms)
            reply.integer(signed(deliveries))
