"""Implements the SHARDIS.* commands from which cross-shard requests are built.

When a client's request has keys on several shards, the worker process that serves the client
carries it out by sending these commands to the shards. They are not available to clients.

The request runs as a transaction: LOCK locks its keys, COMMIT runs its writes, and RELEASE unlocks
the keys. If one shard needs another's values, they are copied in one of two ways.

For a single command, such as a RENAME:

1. LEND and PIECE read a value from its shard.
2. BORROW delivers it to the other shard as a temporary copy.
3. STORE saves the copy in a key, or WITH or INTO runs a command on it.

For a batch of commands with small values:

1. COPIES reads the values from their shards. PROBE only describes them.
2. SPECULATE runs the batch on one shard, reports its replies and writes, and rolls it back.
3. PUT, POP, MEET and SILENT apply those writes on the shards that own the keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from persistence.migration.parcel import (
    Parcel,
    end_small,
    pack_small,
    reset_usage,
    set_aside,
    set_usage,
    set_usages,
    unpack,
    unpack_small,
    usage,
)
from persistence.migration.parcel import lend as lent
from persistence.migration.staging import StagedParcel
from persistence.rdb.dump import as_restore
from protocol.commands import F, Keys, command
from protocol.errors import NO_SUCH_KEY, CommandError
from protocol.reply import Reply
from protocol.slots import key_slot
from protocol.timestamps import timestamp_of
from shards.commands.generic import swap_databases
from shards.commands.stream import shown
from shards.inspect.digest import of_database
from shards.inspect.hashtables import pack as pack_figures
from shards.inspect.layout import table_figures
from shards.lane.context import NeedKeys
from shards.lane.effects import TO_AOF, TO_REPLICAS
from shards.lane.native_only import native_only
from shards.views.stream import LOWEST, StreamView

if TYPE_CHECKING:
    from shards.lane.context import Context

READS = F.READONLY | F.INTERNAL
WRITES = F.WRITE | F.INTERNAL
GIVEN_BYTES_MAX = 192 << 10


@command("SHARDIS.LOCK", arity=-3, flags=READS)
def lock(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Lock keys for a transaction until SHARDIS.RELEASE, and reply with the shard's time.

        SHARDIS.LOCK try|wait keys|reads|alone [key w|r ...]

        try     on a conflict, this command and those sent with it fail with -REFUSED
        wait    on a conflict, wait for the locks
        keys    lock only the listed keys
        reads   also lock the whole shard against writes
        alone   also lock the whole shard exclusively
        w, r    take an exclusive (w) or shared (r) lock on the key

    protocol/timestamps defines the format of the time.
    """
    # The shard's executor has taken the locks before calling this handler.
    reply.integer(timestamp_of(ctx.keyspace.now_ms, ctx.now_ms))


@command("SHARDIS.LEND", arity=2, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def lend(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with a key's serialized value, for copying to another shard. O(bytes returned)

    Reply "" if the key is missing. For a large value, reply only with its plain size, as an
    integer. The caller then fetches the value in chunks with SHARDIS.PIECE.
    """
    parcel = lent(ctx, args[1])
    if isinstance(parcel, bytes):
        reply.bulk(parcel)
    else:
        ctx.transaction.lent[args[1]] = parcel
        reply.integer(ctx.keyspace.copy_bytes(ctx.database, args[1]))


@command("SHARDIS.PIECE", arity=2, flags=READS)
def piece(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with the next chunk of a large value that SHARDIS.LEND has begun to serialize.

    The argument is the key. The reply is "" after the last chunk. O(1), because a chunk is about
    256 KiB.
    """
    parcel = ctx.transaction.lent.get(args[1])
    found = b"" if parcel is None else parcel.next_piece()  # a worker may ask past the end
    if not found:
        ctx.transaction.lent.pop(args[1], None)
    reply.bulk(found)


@command("SHARDIS.BORROW", arity=3, flags=READS)
def borrow(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Receive the next chunk of a serialized value from another shard. O(bytes)

        SHARDIS.BORROW key chunk

    The chunks form a temporary copy of the key, which only the current transaction can use.
    """
    ctx.transaction.borrow(ctx, args[1], args[2])
    reply.ok()


@command("SHARDIS.PRELOG", arity=2, flags=READS)
def prelog(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Arrange for a value from another shard to be written to the AOF as it arrives. O(1)

        SHARDIS.PRELOG key

    Send this before the value's chunks (SHARDIS.BORROW). Each chunk is then logged on arrival,
    which avoids one large AOF write when the value is stored. Does nothing if the AOF is off.
    """
    if ctx.settings.aof_file is not None:
        ctx.transaction.borrowed[args[1]] = StagedParcel(ctx)
    reply.ok()


@command("SHARDIS.RESERVE", arity=3, flags=READS)
def reserve(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reserve AOF disk space for a value that another shard has sent, before storing it. O(1)

        SHARDIS.RESERVE key bytes

    If that fails, discard the received value, and reply with an error.
    """
    parcel = ctx.transaction.borrowed.get(args[1])
    size = 0 if isinstance(parcel, StagedParcel) and parcel.is_staged(ctx) else int(args[2])
    if ctx.settings.reserve_aof is not None and (error := ctx.settings.reserve_aof(size)):
        ctx.transaction.borrowed.pop(args[1], None)
        raise CommandError(error)
    reply.ok()


@command("SHARDIS.KEEP", arity=-2, flags=READS)
def keep(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Hold copies of other shards' keys for the transaction's next SHARDIS.WITH. O(bytes)

    SHARDIS.WITH runs a command on such copies, and this lets the caller send some of them ahead.
    Each argument is a string of keys that SHARDIS.GIVE has serialized.
    """
    ctx.transaction.given.extend(args[1:])
    reply.ok()


class Written:
    """Records which keys are changed or expired while it is attached to `ctx.effects`."""

    def __init__(self) -> None:
        self.keys: dict[tuple[int, bytes], None] = {}
        self.expired: list[tuple[int, bytes]] = []

    def changed(self, database: int, key: bytes, event: bytes, kind: int, count: int) -> None:
        if event not in (b"keymiss", b"new"):
            self.keys[database, key] = None
        if event == b"expired":
            self.expired.append((database, key))


@contextmanager
def logged_as_values(ctx: Context) -> Iterator[None]:
    """Propagate the new values of the keys written in this block, instead of the commands.

    This is for commands that read temporary copies of other shards' keys, and so cannot be
    replayed.
    """
    if not ctx.logs:
        yield
        return
    written = Written()
    mark = ctx.effects.log_mark()
    ctx.effects.attach(written)
    try:
        yield
    finally:
        ctx.effects.detach(written)
    ctx.effects.rewind_log(mark)
    for database, key in written.expired:
        ctx.effects.log_expiry_for_excluded(database, key)
    for database, key in written.keys:
        log_value(ctx, key, database)


def log_value(ctx: Context, key: bytes, database: int) -> None:
    """Propagate a key's whole value, unless neither the AOF nor a replica would get it. O(N)"""
    if ctx.effects.has_audience:
        ctx.propagate(as_restore(ctx, key, database), database)
    else:
        ctx.propagate_nothing()


@command("SHARDIS.WITH", arity=-3, flags=WRITES)
def with_keys(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a command with temporary, read-only copies of other shards' keys.

        SHARDIS.WITH count [copies ...] command [arg ...]

    Each of the `count` strings `copies` holds keys serialized by SHARDIS.GIVE. Keys sent earlier
    with SHARDIS.KEEP or SHARDIS.BORROW are available too. The reply is an array:

    1. The command's reply, as raw RESP.
    2. The name and new LRU or LFU value of each accessed key from SHARDIS.BORROW.
    3. The number of keyspace misses.
    4. The same as item 2 for each string of copies, packed for SHARDIS.USED (one element each).

    If the command needs keys that were not sent, the reply is [[key, ...]] instead, and the caller
    must retry with them.
    """
    at = 2 + int(args[1])
    given = ctx.transaction.given + args[2:at]
    ctx.transaction.given.clear()
    run_lent(ctx, given, args[at:], reply)


@command("SHARDIS.INTO", arity=-3, flags=READS)
def into(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a command such as SUNIONSTORE whose destination key is on another shard.

        SHARDIS.INTO destination command [arg ...]

    The destination exists here only while the command runs. The reply has two elements: the
    destination's new value as SHARDIS.LEND would return it, and the command's outcome as
    SHARDIS.WITH would.
    """
    changes = ctx.keyspace.changes
    ctx.transaction.borrowed.setdefault(args[1], Parcel())
    reply.array(2)
    run_lent(ctx, [], args[2:], reply, lambda: lend(ctx, args[:2], reply))
    ctx.keyspace.changes = changes


def run_lent(
    ctx: Context,
    given: list[bytes],
    command: list[bytes],
    reply: Reply,
    before_cleanup: Callable[[], None] = lambda: None,
) -> None:
    """Run `command` with copies of other shards' keys, and reply as SHARDIS.WITH does. O(keys)

    The copies are those serialized in `given`, and those that the transaction has received through
    SHARDIS.BORROW. They are deleted afterwards. `before_cleanup` is called after the command, while
    they still exist.
    """
    lent = ctx.transaction.borrowed
    inner = Reply(reply.resp)
    used: list[bytes] = []
    lookups = ctx.keyspace.lookups
    aside = set_aside(ctx, lent)
    used_elsewhere: list[bytes] = []
    try:
        # Put the copies into the keyspace, so that command handlers need no special case.
        small = [key for parcels in given for key in unpack_small(ctx, parcels, [], aside)]
        ctx.runner.lend([*lent, *small])
        for key, parcel in lent.items():
            parcel.put(ctx, key)
        before = {key: usage(ctx, key) for key in lent}
        with logged_as_values(ctx):
            ctx.runner.run_arguments(command, inner)
        before_cleanup()
        for key in lent:
            after = usage(ctx, key)
            if after not in (before[key], -1):
                used += (key, b"%d" % after)
    except NeedKeys as needed:
        ctx.keyspace.lookups = lookups
        reply.array(1)
        reply.bulks(needed.keys)
        return
    finally:
        while lent:
            ctx.delete(lent.popitem()[0])
        used_elsewhere += [end_small(ctx, parcels) for parcels in given]
        for key, parcel in aside.items():
            unpack(ctx, key, parcel)
        ctx.runner.end_loan()
    reply.array(3 + len(given))
    reply.bulk(inner.take())
    reply.bulks(used)
    reply.integer(ctx.keyspace.lookups[1] - lookups[1])
    for keys in used_elsewhere:
        reply.bulk(keys)


@command("SHARDIS.COPIES", arity=-5, flags=WRITES, keys=Keys(4, -1, flags="RW ACCESS"))
def copies(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with copies of keys, so that another shard can run a batch of commands on them. O(N)

        SHARDIS.COPIES budget unread groups key [key ...]

        budget  stop copying once this many bytes have been copied
        unread  how many of the first keys have values that the commands never read
        groups  "", or a byte per key for its group, if any (protocol/probes). A group's keys are
                only used together, as in one PFCOUNT, so they may be merged into a single copy.

    The reply is one string: a byte of flags for each key (see protocol/probes), then the copies. A
    large key is only flagged, and not copied.
    """
    reply.bulk(ctx.scripts.lock_queries.copy(args[4:], int(args[1]), int(args[2]), args[3]))


@command("SHARDIS.GIVE", arity=-3, flags=WRITES, keys=Keys(2, count_at=1, flags="RW ACCESS"))
def give(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with copies of the keys that a cross-shard SORT needs for BY and GET. O(N)

        SHARDIS.GIVE numkeys key [key ...] [field ...]

    The fields are the hash fields that the SORT's patterns name. The reply is an array:

    1. All the copies, serialized into one string.
    2. The names of any keys that are too large to copy (one element each).
    3. Only if copying stopped at GIVEN_BYTES_MAX: the number of keys that remain.
    """
    end = 2 + int(args[1])
    keys = args[2:end]
    large: list[bytes] = []
    parcels = pack_small(ctx, keys, large, args[end:], GIVEN_BYTES_MAX)
    reply.array(1 + len(large) + bool(keys))
    for item in (parcels, *large):
        reply.bulk(item)
    if keys:
        reply.integer(len(keys))


@command("SHARDIS.PROBE", arity=-2, flags=WRITES, keys=Keys(1, -1, flags="RW ACCESS"))
def probe(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with a byte of flags per key, such as whether it is too large to copy. O(keys)

    protocol/probes defines the flags.
    """
    reply.bulk(ctx.scripts.lock_queries.probe(args[1:]))


@command("SHARDIS.PUT", arity=-4, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
@native_only
def put() -> None:
    """Set a key to a serialized value that a cross-shard command has computed. O(N)

        SHARDIS.PUT key value changes [OVERWRITE]

    An empty `value` deletes the key. `changes` is added to the dirty counter. Without OVERWRITE,
    the old key is deleted first, so that the key counts as new and wakes blocked clients.
    """


@command("SHARDIS.BACKDATE", arity=-3, flags=WRITES, keys=Keys(2, -1, flags="RW ACCESS"))
def backdate(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Let a transaction treat keys that it locked late as locked from its start. O(keys)

        SHARDIS.BACKDATE position key [key ...]

    `position` is the transaction's sequence number in the server-wide order of requests. Reply 1 on
    success. Reply 0 if a later request has already used one of the keys, in which case the
    transaction must restart.
    """
    reply.integer(ctx.scripts.lock_queries.backdate(int(args[1]), args[2:]))


@command("SHARDIS.ORDER", arity=-2, flags=READS)
def order(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Report which requests come just before and after this transaction on this shard.

        SHARDIS.ORDER shard-count [key ...]

    The caller uses this to check that a blocking command runs in the same order on all shards.
    Requests are identified by their server-wide sequence numbers. The reply has three integers,
    each 0 if there is no such request:

    1. A lower bound on the number of the first request that waits for this transaction's locks.
    2. The number of the last request that used any of the keys.
    3. The time of the first waiting request, in Unix ms, or 0 if that is not fixed yet.

    O(keys + waiting requests)
    """
    # A waiting single-shard request is reported only if this transaction is serving a woken client,
    # such as one that was blocked in BLPOP.
    reply.array(3)
    for position in ctx.scripts.lock_queries.order(int(args[1]), args[2:]):
        reply.integer(position)


@command("SHARDIS.SPECULATE", arity=-6, flags=READS)
def speculate(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Dry-run a batch of cross-shard commands on copies of the other shards' keys.

    Reply with the commands' replies and writes, or with the reason why they could not run. The
    writes are rolled back. protocol/probes defines the constants in the request and the reply.

        SHARDIS.SPECULATE headers commands roles explores flags [key ...] [copies ...]

        headers   a CommandHeader struct for each command
        commands  the commands in RESP
        roles     a byte for each command, which says, for example, that it is part of an EXEC.
                  The clients' IDs and CLIENT TRACKING flags may follow.
        explores  1 if the batch may still lock keys that its commands did not declare, otherwise 0
        flags     a byte for each `key`, which says, for example, that it was too large to copy
        copies    the other shards' keys, serialized by SHARDIS.COPIES
    """
    headers, raw, roles, explores, flags = args[1:6]
    flagged = dict(zip(args[6:], flags, strict=False))
    parcels = args[6 + len(flags) :]
    ctx.scripts.speculator.run(headers, raw, roles, flagged, explores == b"1", parcels, reply)


@command("SHARDIS.NOOP", arity=1, flags=READS)
def noop(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply OK, and do nothing else.

    When a worker gets this reply, it has also received everything that the shard sent it earlier.
    """
    reply.ok()


@command("SHARDIS.SILENT", arity=-2, flags=WRITES)
def silent(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run the command `args[1:]`, and return its keyspace events instead of publishing them.

    The reply is [the command's raw reply, database, key, event, database, key, event, ...].
    SHARDIS.ANNOUNCE can publish the events later.
    """
    inner = Reply(reply.resp)
    events = ctx.keyspace_events.capture(ctx.runner.run_arguments, args[1:], inner)
    reply.bulks([inner.take(), *events])


@command("SHARDIS.SCRIPTED", arity=-2, flags=WRITES)
def scripted(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run the SORT command `args[1:]` for a script that is running in another process.

    As in Redis, a script's SORT orders the members of a set even with BY nosort.
    """
    ctx.scripts.is_hosted = True
    try:
        ctx.runner.run_arguments(args[1:], reply)
    finally:
        ctx.scripts.is_hosted = False


@command("SHARDIS.ANNOUNCE", arity=-4, flags=WRITES)
def announce(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Publish keyspace events. Their keys need not belong to this shard.

    Arguments: the database, key and event name of each event.
    """
    for database, key, event in zip(args[1::3], args[2::3], args[3::3], strict=True):
        ctx.keyspace_events.announce(int(database), key, event)
    reply.ok()


@command("SHARDIS.USED", arity=-2, flags=READS)
def used(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Set the LRU clocks or LFU counters of keys whose copies another shard has read. O(keys)

        SHARDIS.USED packed [key value ...]

    Each `value` is the key's new clock or counter. `packed` has more such pairs in binary form, as
    SHARDIS.WITH returns them, and may be empty.
    """
    set_usages(ctx, args[1])
    for at in range(2, len(args), 2):
        set_usage(ctx, args[at], int(args[at + 1]))
    reply.ok()


@command("SHARDIS.STORE", arity=-3, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
def store(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Store a value from another shard in the destination key of a RENAME, COPY etc. O(N)

        SHARDIS.STORE key event [source]

    The value must already have been sent with SHARDIS.BORROW, under the name `key`. `event` is the
    keyspace event to publish. If RENAME's `source` key is given, its `rename_from` event is
    published too.
    """
    if args[2] in (b"rename_to", b"restore", b"copy_to"):
        ctx.clear(args[1])  # delete first: only a new key wakes blocked clients
        ctx.transaction.takes_over |= args[2] != b"copy_to"
    parcel = ctx.transaction.borrowed.pop(args[1])
    parcel.put(ctx, args[1])
    if args[2] == b"copy_to":
        reset_usage(ctx, args[1])
    if parcel.is_logged:
        with ctx.effects.only(TO_REPLICAS):
            log_value(ctx, args[1], ctx.database)
    else:
        log_value(ctx, args[1], ctx.database)
    # The source's event is published here because it must come between the destination's events.
    for source in args[3:]:
        ctx.keyspace_events.announce(ctx.database, source, b"rename_from")
    ctx.changed(args[1], args[2])
    reply.ok()


@command("SHARDIS.DROP", arity=3, flags=WRITES, keys=Keys(1, flags="RM DELETE"))
def drop(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete a key whose value has moved to another shard, such as a RENAME's source.

    Arguments: the key, and the keyspace event to publish. O(1), or O(N) for a collection of N
    elements.
    """
    if ctx.delete(args[1]):
        ctx.propagate([b"DEL", args[1]])
        ctx.notify(args[1], args[2])  # not `changed`: the destination's shard counts the change
    reply.ok()


@command("SHARDIS.AUDIENCE", arity=2, flags=READS)
def audience(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Apply a script's redis.set_repl call to the following writes on this shard. O(1)

    The argument says where those writes are propagated. It is a bit mask of TO_AOF and TO_REPLICAS.
    """
    ctx.effects.set_audience(int(args[1]))
    reply.ok()


@command("SHARDIS.IMPORT", arity=2, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
def import_key(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Store a key that is migrating here from another shard, as SHARDIS.STORE does. O(N)

    Only the AOF gets the write: for replicas, the key has not changed.
    """
    with ctx.effects.only(TO_AOF):
        store(ctx, [*args, b"restore"], reply)


@command("SHARDIS.EXPORT", arity=2, flags=WRITES, keys=Keys(1, flags="RM DELETE"))
def export_key(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete a key that is moving to another shard, where SHARDIS.IMPORT stores it.

    The deletion goes to the AOF, but not to replicas. O(1), or O(N) for a collection of N elements
    """
    with ctx.effects.only(TO_AOF):
        drop(ctx, [*args, b"del"], reply)


@command("SHARDIS.POP", arity=3, flags=WRITES, keys=Keys(1, flags="RW ACCESS DELETE"))
@native_only
def pop() -> None:
    """Remove the element that a cross-shard list move, such as LMOVE, takes from its source. O(1)

    Arguments: the key, and LEFT or RIGHT.
    """
    # The dirty counter is not incremented, because the target's shard counts the change.


@command("SHARDIS.PART", arity=-3, flags=WRITES)
@native_only
def part_of_command() -> None:
    """Run this shard's write for a cross-shard command that must be replicated whole. O(the write)

        SHARDIS.PART sequence original [command arg ...]

        sequence  the cross-shard command's number within its transaction
        original  the cross-shard command in RESP on one of the shards, and "" on the others
        command   the write to run on this shard, if any

    The write goes only to the AOF. The shard's replication stream gets a placeholder instead
    (protocol/marks.pxd). When the shards' streams are merged, one copy of `original` replaces all
    the placeholders.

    Nothing is replicated unless the write changes data on the shard that got `original`.
    """


@command(
    "SHARDIS.MEET",
    arity=-2,
    flags=READS | F.NOSCRIPT,  # NOSCRIPT hides this read from CLIENT TRACKING
    keys=Keys(1, -1, flags="RO ACCESS"),
)
def meet(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete any of the given keys that have expired, as a normal lookup would. O(keys)"""
    for key in args[1:]:
        ctx.meet(key)
    reply.ok()


@command("SHARDIS.READ", arity=2, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def note_read(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Mark a key as read by the requesting client, for CLIENT TRACKING. O(1)

    The handler only replies OK, because the shard automatically tracks the keys of every read-only
    command, including this one.
    """
    reply.ok()


@command("SHARDIS.LASTID", arity=-2, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def last_id(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with a stream's last ID, to resolve XREAD's `$`. O(1)

        SHARDIS.LASTID key [group]

    Without `group`, a missing stream gives 0-0. With it, reply with an error unless both the stream
    and that consumer group exist.
    """
    stream = StreamView.open(ctx, args[1])
    if len(args) > 2 and (stream is None or not stream.has_group(args[2])):
        raise CommandError(NO_SUCH_KEY)
    reply.bulk(shown(LOWEST if stream is None else stream.last_id))


@command("SHARDIS.SCRIPT", arity=-3, flags=READS)
def script(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with [flags, source] of a cached script or a function, or [] if it is unknown.

        SHARDIS.SCRIPT EVALSHA sha1 [FLAGS]
        SHARDIS.SCRIPT FCALL function [FLAGS]

    A function's source is that of its whole library. With FLAGS, the source is left empty.
    O(source)
    """
    _, how, name, *only_flags = args
    flags = ctx.scripts.flags_of(how, name)
    if flags is None:
        reply.bulks([])
    elif only_flags:
        reply.bulks([b"%d" % flags, b""])
    elif how == b"FCALL":
        reply.bulks([b"%d" % flags, ctx.scripts.functions.function(name).code])
    else:
        reply.bulks([b"%d" % flags, ctx.scripts.scripts.text_of(name)])


@command("SHARDIS.COMMIT", arity=-1, flags=WRITES)
def commit(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Declare SHARDIS.COMMIT, which runs the commands that a transaction has prepared here.

    The shard's executor carries out SHARDIS.COMMIT itself, so this handler is never called.
    """
    raise AssertionError("SHARDIS.COMMIT outside of a COMMIT run")


@command("SHARDIS.RELEASE", arity=-1, flags=READS)
def release(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Declare SHARDIS.RELEASE, which ends a transaction and releases its locks.

    The executor carries out the command itself, so this handler is never called.
    """
    raise AssertionError("SHARDIS.RELEASE outside of a RELEASE run")


@command("SHARDIS.SWAP", arity=3, flags=WRITES)
def swap(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Swap two databases as SWAPDB does, but without incrementing the dirty counter.

    The first shard runs SWAPDB itself and the others run this, so the change is counted once.
    Invalid arguments give every shard the same error.
    """
    swap_databases(ctx, args)
    ctx.propagate([b"SWAPDB", *args[1:]])
    reply.ok()


@command("SHARDIS.DIGEST", arity=1, flags=READS)
def digest(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with this shard's digest of each database ("" if empty), for DEBUG DIGEST."""
    reply.array(ctx.databases)
    for number in range(ctx.databases):
        ctx.database = number
        reply.bulk(of_database(ctx) if ctx.keyspace.size(number) else b"")


@command("SHARDIS.HTSTATS", arity=3, flags=READS)
def hash_tables(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with the statistics of a database's key table and expiry table, for DEBUG HTSTATS.

    Arguments: the database, and 1 to include the chain lengths.
    """
    number, full = int(args[1]), args[2] == b"1"
    pack_figures(
        reply,
        [
            *table_figures(ctx.keyspace, number, False, full),
            *table_figures(ctx.keyspace, number, True, full),
        ],
    )


@command("SHARDIS.POPULATE", arity=5, flags=WRITES)
def populate(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Create the keys of a DEBUG POPULATE that belong to this shard, unless they exist.

        SHARDIS.POPULATE count prefix size slots

    Values are padded or cut to `size` bytes, unless that is 0. `slots` has one byte per slot,
    nonzero if this shard owns it, or is "" if it owns them all.
    """
    prefix, size, slots = args[2], int(args[3]), args[4]
    for number in range(int(args[1])):
        key = b"%b:%d" % (prefix, number)
        if (slots and not slots[key_slot(key)]) or ctx.exists(key):
            continue
        value = b"value:%d" % number
        # As in Redis, this does not count as a change, so it is not propagated and triggers no
        # save.
        ctx.set_string(key, value[:size].ljust(size, b"\0") if size else value, encode=False)
    reply.ok()
