"""Implements internal SHARDIS.* commands, which workers send to shards for cross-shard requests.

Workers are the processes that hold client connections. A client that sends one of these commands
gets "unknown command". The main ones are:

    LOCK, COMMIT, RELEASE       begin, commit and end a transaction
    COPIES, PROBE               lock keys for a batch of commands, and copy or describe them
    SPECULATE                   dry-run such a batch: compute its replies and writes, then roll back
    PUT, POP, MEET, SILENT      apply the writes that the dry run computed
    LEND, PIECE, BORROW         copy a value to another shard
    WITH, INTO, STORE           run a command on such a copy, or store the copy in a key
    DIGEST, HTSTATS, POPULATE   run this shard's part of a DEBUG subcommand

The shard's executor does the work of LOCK, COMMIT and RELEASE itself.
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
    """Lock keys for a transaction, and reply with the shard's time (see protocol/timestamps).

    Syntax: SHARDIS.LOCK try|wait keys|reads|alone [key w|r ...]

    `w` locks a key exclusively, and `r` takes a shared lock. The mode `keys` locks nothing else,
    `reads` also locks the whole shard against writes, and `alone` locks the whole shard
    exclusively. On a conflict, `wait` waits for the locks. `try` fails at once: this command and
    those sent along with it all get the reply -REFUSED.

    The shard's executor takes the locks before it calls this handler. SHARDIS.RELEASE frees them.
    """
    reply.integer(timestamp_of(ctx.keyspace.now_ms, ctx.now_ms))


@command("SHARDIS.LEND", arity=2, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def lend(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with a key's serialized value, to be copied to another shard. O(bytes returned)

    The reply is "" if the key is missing. If the value is large, the reply is an integer, its
    memory usage, and the caller fetches the value in chunks with SHARDIS.PIECE.
    """
    parcel = lent(ctx, args[1])
    if isinstance(parcel, bytes):
        reply.bulk(parcel)
    else:
        ctx.transaction.lent[args[1]] = parcel
        reply.integer(ctx.keyspace.memory_usage(ctx.database, args[1]) or 0)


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
    """Receive one chunk of a key that is being copied from another shard. O(N) for N bytes.

    Arguments: the key, and the next chunk of its serialized value. The copy is temporary, and
    belongs to the current transaction.
    """
    ctx.transaction.borrow(ctx, args[1], args[2])
    reply.ok()


@command("SHARDIS.PRELOG", arity=2, flags=READS)
def prelog(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Make this shard write an incoming key to the AOF chunk by chunk, as it arrives. O(1)

    The argument is the key's name. Another shard's value then arrives in SHARDIS.BORROW commands,
    and SHARDIS.STORE finally stores it. Logging the chunks early avoids one large AOF write at the
    end. Does nothing if the AOF is off.
    """
    if ctx.settings.aof_file is not None:
        ctx.transaction.borrowed[args[1]] = StagedParcel(ctx)
    reply.ok()


@command("SHARDIS.RESERVE", arity=3, flags=READS)
def reserve(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reserve AOF disk space before storing a value that is copied from another shard. O(1)

    Arguments: the key, and the value's size in bytes. The value arrives in chunks (SHARDIS.BORROW),
    and is then stored by SHARDIS.STORE. If the space cannot be reserved, discard the chunks
    received so far, and reply with an error.
    """
    parcel = ctx.transaction.borrowed.get(args[1])
    size = 0 if isinstance(parcel, StagedParcel) and parcel.is_staged(ctx) else int(args[2])
    if ctx.settings.reserve_aof is not None and (error := ctx.settings.reserve_aof(size)):
        ctx.transaction.borrowed.pop(args[1], None)
        raise CommandError(error)
    reply.ok()


@command("SHARDIS.KEEP", arity=-2, flags=READS)
def keep(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Buffer copies of other shards' keys, for a later command in this transaction. O(bytes)

    Each argument holds several keys, serialized by SHARDIS.GIVE on another shard. The next
    SHARDIS.WITH, which runs a command on such copies, uses them and empties the buffer.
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

    Arguments: a count N, N strings, then the command. Each string holds several keys, serialized by
    SHARDIS.GIVE on another shard. These keys, and any sent earlier with SHARDIS.BORROW, are put
    into this shard's keyspace while the command runs, so handlers need no special case.

    If the command turns out to need other remote keys, the reply is [[key, ...]], and the caller
    must retry with those keys too. Otherwise the reply is an array of:

    1. The command's raw reply.
    2. The name and new LRU or LFU value of each SHARDIS.BORROW key that was accessed.
    3. The number of keyspace misses.
    4. For each of the N strings, the keys in it that were accessed. They are packed as an argument
       for SHARDIS.USED, which updates the LRU or LFU values of the original keys.
    """
    at = 2 + int(args[1])
    given = ctx.transaction.given + args[2:at]
    ctx.transaction.given.clear()
    run_lent(ctx, given, args[at:], reply)


@command("SHARDIS.INTO", arity=-3, flags=READS)
def into(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a command whose destination key is on another shard, and reply with the new value.

    The arguments are the destination key, then the command. The command writes to a temporary key,
    so this shard's data is unchanged.

    The reply has two elements: the key's new value, serialized as by SHARDIS.LEND, and the
    command's result. The result is an array in the format that `with_keys` describes.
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
    """Run `command` with temporary copies of other shards' keys. O(keys)

    `given` holds keys serialized by SHARDIS.GIVE. Keys received earlier through SHARDIS.BORROW are
    used too. `before_cleanup` is called after the command, before the copies are deleted.

    For the format of the reply, see the function `with_keys` in this module.
    """
    lent = ctx.transaction.borrowed
    inner = Reply(reply.resp)
    used: list[bytes] = []
    lookups = ctx.keyspace.lookups
    aside = set_aside(ctx, lent)
    used_elsewhere: list[bytes] = []
    try:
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
    """Reply with copies of the given keys, for another shard to run commands on. O(N)

    That shard runs a batch of cross-shard commands on the copies (SHARDIS.SPECULATE). The reply has
    one byte of flags per key (protocol/probes), followed by the copies. Large keys are flagged and
    not copied. The arguments are:

    1. A limit in bytes. Copying stops once that much has been copied.
    2. A number K, meaning that the commands do not read the values of the first K keys.
    3. "", or a group number (one byte) for each key. Keys in the same group are only used
       together, as in a PFCOUNT, so this shard may combine them and send a single copy.
    4. The keys.
    """
    reply.bulk(ctx.scripts.lock_queries.copy(args[4:], int(args[1]), int(args[2]), args[3]))


@command("SHARDIS.GIVE", arity=-3, flags=WRITES, keys=Keys(2, count_at=1, flags="RW ACCESS"))
def give(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with copies of the keys that a SORT's BY and GET patterns refer to. O(N)

    Arguments: the number of keys, the keys, and the hash fields that the patterns name.

    The reply is an array. Its first element packs all the copies into one string. The names of any
    keys too large to copy follow. If copying stops early at GIVEN_BYTES_MAX, a final integer says
    how many keys were not processed.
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
    """Set a key to a value that a cross-shard command has computed in a trial run. O(N)

    The trial run was rolled back, so this command makes the actual write.

    Arguments: the key, the serialized value (empty to delete the key), the amount to add to the
    dirty counter, and optionally OVERWRITE. OVERWRITE updates an existing key rather than creating
    a new one. As in Redis, such an update does not wake blocked clients.
    """


@command("SHARDIS.BACKDATE", arity=-3, flags=WRITES, keys=Keys(2, -1, flags="RW ACCESS"))
def backdate(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Backdate a running transaction's newly acquired key locks to its start. O(keys)

    Arguments: the transaction's sequence number, which orders requests across all shards, then the
    keys. Reply 1 on success. Reply 0 if a request with a higher number has already used one of the
    keys; the transaction must then restart.
    """
    reply.integer(ctx.scripts.lock_queries.backdate(int(args[1]), args[2:]))


@command("SHARDIS.ORDER", arity=-2, flags=READS)
def order(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Report which requests come just after and just before this transaction on this shard.

    A worker uses this to check that a blocking command runs in the same order on all shards. The
    arguments are the shard count, then the keys. Every request has a position: its sequence number
    in the order that all shards share. The reply has three numbers, each 0 if there is none:

    1. The position of the first request that is waiting for this transaction's locks.
    2. The position of the last request that used any of the keys.
    3. The timestamp of the first waiting request (Unix time in ms).

    Single-shard requests count for item 1 only when this transaction is serving a woken client,
    such as one that was blocked in BLPOP. O(keys + waiting requests)
    """
    reply.array(3)
    for position in ctx.scripts.lock_queries.order(int(args[1]), args[2:]):
        reply.integer(position)


@command("SHARDIS.SPECULATE", arity=-6, flags=READS)
def speculate(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Dry-run a batch of cross-shard commands, using copies of the other shards' keys.

    The batch is rolled back. The reply has the commands' replies and writes, or says why they could
    not run. See protocol/probes for the constants used below and in the reply. Arguments:

    1. The commands' binary headers (CommandHeader structs).
    2. The commands in RESP.
    3. One byte per command that gives its role, such as being part of an EXEC. These bytes may be
       followed by the clients' IDs and tracking flags (see SHARDIS.BEHALF).
    4. 1 if the batch may still lock keys that its commands did not declare, otherwise 0.
    5. The flags that SHARDIS.PROBE or SHARDIS.COPIES reported, one byte per flagged key. For
       example, LARGE means that the key is too large to copy.
    6. The names of the flagged keys, in the same order.
    7. The copies of other shards' keys.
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
    """Run the command in the arguments, and return its keyspace events instead of publishing them.

    The reply is a flat array: the command's raw reply, then the database, key and name of each
    event. SHARDIS.ANNOUNCE can publish the events later.
    """
    inner = Reply(reply.resp)
    events = ctx.keyspace_events.capture(ctx.runner.run_arguments, args[1:], inner)
    reply.bulks([inner.take(), *events])


@command("SHARDIS.SCRIPTED", arity=-2, flags=WRITES)
def scripted(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run the SORT in `args[1:]` on behalf of a script that is running in a worker.

    SORT must know that a script called it: as in Redis, it then sorts the members of a set even
    with BY nosort.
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
    """Set the LRU clocks or LFU counters of keys. O(keys)

    When a command uses a temporary copy of a key on another shard, this records the access on the
    original. The first argument is a binary list of (key, clock or counter) pairs, and may be
    empty. More pairs may follow, as two arguments each.
    """
    set_usages(ctx, args[1])
    for at in range(2, len(args), 2):
        set_usage(ctx, args[at], int(args[at + 1]))
    reply.ok()


@command("SHARDIS.STORE", arity=-3, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
def store(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Store a value from another shard in the destination key of RENAME, COPY etc. O(N)

    Arguments: the destination key, the keyspace event to publish, and optionally RENAME's source
    key. SHARDIS.BORROW must already have sent the value to this shard, under the destination key's
    name.

    The source key's `rename_from` event is also published here, because it must come between the
    destination key's events.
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
    for source in args[3:]:
        ctx.keyspace_events.announce(ctx.database, source, b"rename_from")
    ctx.changed(args[1], args[2])
    reply.ok()


@command("SHARDIS.DROP", arity=3, flags=WRITES, keys=Keys(1, flags="RM DELETE"))
def drop(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete a key whose value has moved to another shard, such as a RENAME's source.

    Arguments: the key, and the keyspace event to publish. The dirty counter is not incremented,
    because the destination shard counts the change. O(1), or O(N) for a collection of N elements.
    """
    if ctx.delete(args[1]):
        ctx.propagate([b"DEL", args[1]])
        ctx.notify(args[1], args[2])
    reply.ok()


@command("SHARDIS.AUDIENCE", arity=2, flags=READS)
def audience(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Set whether the following writes go to the AOF, the replicas, both or neither. O(1)

    This applies the redis.set_repl call of a script that runs in a worker. The argument is a bit
    mask of TO_AOF and TO_REPLICAS.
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
    """Pop the source element of a list move, such as LMOVE, whose target is on another shard. O(1)

    Arguments: the key, and LEFT or RIGHT. The dirty counter is not incremented, because the
    target's shard counts the change.
    """


@command("SHARDIS.PART", arity=-3, flags=WRITES)
@native_only
def part_of_command() -> None:
    """Run this shard's part of a cross-shard command. O(the write)

    Arguments:
    1. The command's sequence number in its transaction.
    2. The original command in RESP. Only one shard gets it, and the others get "".
    3. The write to run on this shard, if any.

    The AOF gets this shard's write, but replicas must get the original command. So the shard puts a
    marker in its replication stream (protocol/marks.pxd). When the shards' streams are merged, the
    markers are replaced by the original command.

    The shard that gets the original command also decides whether to replicate it. If that shard's
    write changes nothing, the command is not replicated.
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
    """Reply with a stream's last ID, which `$` stands for in XREAD, or 0-0 for a missing key. O(1)

    Arguments: the key, and optionally a consumer group. With a group, a missing stream or group is
    an error.
    """
    stream = StreamView.open(ctx, args[1])
    if len(args) > 2 and (stream is None or not stream.has_group(args[2])):
        raise CommandError(NO_SUCH_KEY)
    reply.bulk(shown(LOWEST if stream is None else stream.last_id))


@command("SHARDIS.SCRIPT", arity=-3, flags=READS)
def script(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with the flags and source of a cached script, or of a function's library. O(source)

    Arguments: EVALSHA and a digest, or FCALL and a function name; then optionally FLAGS, which
    leaves the source empty. The reply is an empty array if the script or function is unknown.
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
    """Create the keys of a DEBUG POPULATE that belong to this shard.

    Arguments: the count, the prefix, the value size (0 for no padding), and a mask of this shard's
    slots ("" for all slots). As in Redis, existing keys are kept, and nothing counts as a change,
    so nothing is saved or propagated.
    """
    prefix, size, slots = args[2], int(args[3]), args[4]
    for number in range(int(args[1])):
        key = b"%b:%d" % (prefix, number)
        if (slots and not slots[key_slot(key)]) or ctx.exists(key):
            continue
        value = b"value:%d" % number
        ctx.set_string(key, value[:size].ljust(size, b"\0") if size else value, encode=False)
    reply.ok()
