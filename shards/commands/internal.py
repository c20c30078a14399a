"""Internal commands, which workers send to shards. A client that names one gets "unknown command".

LOCK, COMMIT, RELEASE       steps of a transaction; the executor interprets their runs
COPIES, PROBE, SPECULATE    a batch locks its keys and runs speculatively
PUT, POP, MEET, SILENT      the writes of a batch
LEND, PIECE, BORROW         copy a value to another shard, for WITH, INTO or STORE
DIGEST, HTSTATS, POPULATE   a shard's share of DEBUG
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
    """Lock keys for a transaction, and return the timestamp of the grant (protocol/timestamps).

    Arguments: `try` or `wait`, a mode, then each key with `w` (exclusive) or `r` (shared). The mode
    `keys` locks only the keys. `reads` also locks the whole shard against writes, and `alone` locks
    it exclusively.

    The executor takes the locks before it calls this handler. With `try`, it answers the whole run
    with -REFUSED instead of waiting. RELEASE frees the locks.
    """
    reply.integer(timestamp_of(ctx.keyspace.now_ms, ctx.now_ms))


@command("SHARDIS.LEND", arity=2, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def lend(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return a key's serialized value (its parcel), which is empty if the key is missing.

    For a large value, return its size instead; PIECE then fetches it. O(N) for N bytes returned
    """
    parcel = lent(ctx, args[1])
    if isinstance(parcel, bytes):
        reply.bulk(parcel)
    else:
        ctx.transaction.lent[args[1]] = parcel
        reply.integer(ctx.keyspace.memory_usage(ctx.database, args[1]) or 0)


@command("SHARDIS.PIECE", arity=2, flags=READS)
def piece(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the next chunk of a large value after LEND, or "" at the end. O(1): about 256 KiB"""
    parcel = ctx.transaction.lent.get(args[1])
    found = b"" if parcel is None else parcel.next_piece()  # a worker may ask past the end
    if not found:
        ctx.transaction.lent.pop(args[1], None)
    reply.bulk(found)


@command("SHARDIS.BORROW", arity=3, flags=READS)
def borrow(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Buffer the next chunk of a value from another shard: key, chunk. O(N) for N bytes."""
    ctx.transaction.borrow(ctx, args[1], args[2])
    reply.ok()


@command("SHARDIS.PRELOG", arity=2, flags=READS)
def prelog(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Announce that a key will be borrowed for STORE, so that the AOF can get it in pieces. O(1)"""
    if ctx.settings.aof_file is not None:
        ctx.transaction.borrowed[args[1]] = StagedParcel(ctx)
    reply.ok()


@command("SHARDIS.RESERVE", arity=3, flags=READS)
def reserve(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reserve disk space for what STORE will log, or drop the borrowed value: key, size. O(1)"""
    parcel = ctx.transaction.borrowed.get(args[1])
    size = 0 if isinstance(parcel, StagedParcel) and parcel.is_staged(ctx) else int(args[2])
    if ctx.settings.reserve_aof is not None and (error := ctx.settings.reserve_aof(size)):
        ctx.transaction.borrowed.pop(args[1], None)
        raise CommandError(error)
    reply.ok()


@command("SHARDIS.KEEP", arity=-2, flags=READS)
def keep(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Store GIVE replies for the next WITH, which prepends them to its own. O(N) for N bytes"""
    ctx.transaction.given.extend(args[1:])
    reply.ok()


class Written:
    """An effects consumer that records which keys were changed or expired."""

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
    """Propagate the values that a command writes, because the command reads borrowed keys."""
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
    """Propagate a key's whole value, which is O(N), unless nothing would receive it."""
    if ctx.effects.has_audience:
        ctx.propagate(as_restore(ctx, key, database), database)
    else:
        ctx.propagate_nothing()


@command("SHARDIS.WITH", arity=-3, flags=WRITES)
def with_keys(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a command with read-only copies of other shards' keys.

    Arguments: the number of GIVE replies, the replies, then the command. Their keys and the
    borrowed ones are put into the keyspace while it runs, in slots that are not ours, so handlers
    need no special case. The result is [reply, (key, usage) of the borrowed keys used, keyspace
    misses, an argument of USED per GIVE reply], or [further keys that the command needs].
    """
    at = 2 + int(args[1])
    given = ctx.transaction.given + args[2:at]
    ctx.transaction.given.clear()
    run_lent(ctx, given, args[at:], reply)


@command("SHARDIS.INTO", arity=-3, flags=READS)
def into(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Like WITH, for a command that writes one borrowed key: that key, then the command.

    This shard's data is unchanged. The reply is [LEND's reply for the result, WITH's reply].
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
    """Run a command with the borrowed keys, and the keys in these GIVE replies. O(keys)"""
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
    """Return PROBE's flags, followed by copies of the small keys for SPECULATE. O(N)

    Arguments: the bytes after which to stop copying, how many of the first keys are not read, the
    groups of keys to fold (protocol/probes), keys.
    """
    reply.bulk(ctx.scripts.lock_queries.copy(args[4:], int(args[1]), int(args[2]), args[3]))


@command("SHARDIS.GIVE", arity=-3, flags=WRITES, keys=Keys(2, count_at=1, flags="RW ACCESS"))
def give(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the parcels of keys that SORT patterns refer to, then the names of large ones. O(N)

    Arguments: the number of keys, the keys, and the hash fields that the patterns name.
    If it stops after GIVEN_BYTES_MAX, the reply ends with the number of keys that are left.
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
    """Return a byte of flags for each key (protocol/probes). O(keys)"""
    reply.bulk(ctx.scripts.lock_queries.probe(args[1:]))


@command("SHARDIS.PUT", arity=-4, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
@native_only
def put() -> None:
    """Store a speculative command's result: key, parcel (empty: delete), number of changes. O(N)

    With OVERWRITE the key does not count as new, so blocked clients are not woken, as in Redis.
    """


@command("SHARDIS.BACKDATE", arity=-3, flags=WRITES, keys=Keys(2, -1, flags="RW ACCESS"))
def backdate(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Treat late locks as taken at the transaction's position: that position, keys. O(keys)

    Returns 0 if a later request has used one of the keys, and the transaction must start again.
    """
    reply.integer(ctx.scripts.lock_queries.backdate(int(args[1]), args[2:]))


@command("SHARDIS.ORDER", arity=-2, flags=READS)
def order(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return two positions: of the first request behind the transaction, and of keys' last use.

    Arguments: the number of shards, then the keys. A single-shard request counts only if it waits
    behind a woken command. A third number is that request's time, if it is already fixed.
    0 means none. O(keys + waiting requests)
    """
    reply.array(3)
    for position in ctx.scripts.lock_queries.order(int(args[1]), args[2:]):
        reply.integer(position)


@command("SHARDIS.SPECULATE", arity=-6, flags=READS)
def speculate(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Execute a batch speculatively and roll it back. protocol/probes describes the reply.

    Arguments: the commands' headers, RESP and roles; 1 if undeclared keys can still be locked;
    PROBE's nonzero flags; a key for each flag; the copies from other shards.
    """
    headers, raw, roles, explores, flags = args[1:6]
    flagged = dict(zip(args[6:], flags, strict=False))
    parcels = args[6 + len(flags) :]
    ctx.scripts.speculator.run(headers, raw, roles, flagged, explores == b"1", parcels, reply)


@command("SHARDIS.NOOP", arity=1, flags=READS)
def noop(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply, after everything that this shard has for the worker so far."""
    reply.ok()


@command("SHARDIS.SILENT", arity=-2, flags=WRITES)
def silent(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a command, capturing its keyspace events. Returns [raw reply, ANNOUNCE's arguments]."""
    inner = Reply(reply.resp)
    events = ctx.keyspace_events.capture(ctx.runner.run_arguments, args[1:], inner)
    reply.bulks([inner.take(), *events])


@command("SHARDIS.SCRIPTED", arity=-2, flags=WRITES)
def scripted(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a SORT for a script in a worker. As in Redis, BY nosort then sorts a set's members."""
    ctx.scripts.is_hosted = True
    try:
        ctx.runner.run_arguments(args[1:], reply)
    finally:
        ctx.scripts.is_hosted = False


@command("SHARDIS.ANNOUNCE", arity=-4, flags=WRITES)
def announce(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Publish keyspace events for keys of any shards: database, key and event of each."""
    for database, key, event in zip(args[1::3], args[2::3], args[3::3], strict=True):
        ctx.keyspace_events.announce(int(database), key, event)
    reply.ok()


@command("SHARDIS.USED", arity=-2, flags=READS)
def used(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Apply the LRU or LFU values of copies: a packed list, then (key, usage) pairs. O(keys)"""
    set_usages(ctx, args[1])
    for at in range(2, len(args), 2):
        set_usage(ctx, args[at], int(args[at + 1]))
    reply.ok()


@command("SHARDIS.STORE", arity=-3, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
def store(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Store a borrowed value under a key, such as RENAME's target: key, event. O(N)

    A third argument is RENAME's source, whose event must come between the target's events.
    """
    if args[2] in (b"rename_to", b"restore", b"copy_to"):
        ctx.clear(args[1])  # the key must count as new, to wake blocked clients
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
    """Delete a key whose value has moved to another shard, such as RENAME's source: key, event.

    The change was counted at the destination. O(1), plus the size of a collection
    """
    if ctx.delete(args[1]):
        ctx.propagate([b"DEL", args[1]])
        ctx.notify(args[1], args[2])
    reply.ok()


@command("SHARDIS.AUDIENCE", arity=2, flags=READS)
def audience(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Apply the redis.set_repl of a script that runs in a worker. O(1)"""
    ctx.effects.set_audience(int(args[1]))
    reply.ok()


@command("SHARDIS.IMPORT", arity=2, flags=WRITES, keys=Keys(1, flags="OW UPDATE"))
def import_key(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """STORE for a key that only changes its shard, which replicas must not see. O(N)"""
    with ctx.effects.only(TO_AOF):
        store(ctx, [*args, b"restore"], reply)


@command("SHARDIS.EXPORT", arity=2, flags=WRITES, keys=Keys(1, flags="RM DELETE"))
def export_key(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """DROP for the source of IMPORT. O(1), plus the size of a collection"""
    with ctx.effects.only(TO_AOF):
        drop(ctx, [*args, b"del"], reply)


@command("SHARDIS.POP", arity=3, flags=WRITES, keys=Keys(1, flags="RW ACCESS DELETE"))
@native_only
def pop() -> None:
    """Pop the element that a move has pushed on another shard: key, LEFT or RIGHT. O(1)

    The change was counted where the element went.
    """


@command("SHARDIS.PART", arity=-3, flags=WRITES)
@native_only
def part_of_command() -> None:
    """Mark a shard's place in a cross-shard command that replicas get as a whole. O(the write)

    Arguments: the command's sequence number in its transaction, its RESP or nothing, and this
    shard's write, if any. Only the AOF gets that write. The merger of the replication stream
    replaces the marks by the command, unless the write that carried it has changed nothing.
    """


@command(
    "SHARDIS.MEET",
    arity=-2,
    flags=READS | F.NOSCRIPT,  # NOSCRIPT: it does not count as a tracked read
    keys=Keys(1, -1, flags="RO ACCESS"),
)
def meet(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Look up the keys only to trigger lazy expiry. O(keys)"""
    for key in args[1:]:
        ctx.meet(key)
    reply.ok()


@command("SHARDIS.READ", arity=2, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def note_read(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Track a key for the run's client, as any read would. O(1)"""
    reply.ok()


@command("SHARDIS.LASTID", arity=-2, flags=READS, keys=Keys(1, flags="RO ACCESS"))
def last_id(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return what `$` stands for in XREAD: key, and a group that it must have, if any. O(1)"""
    stream = StreamView.open(ctx, args[1])
    if len(args) > 2 and (stream is None or not stream.has_group(args[2])):
        raise CommandError(NO_SUCH_KEY)
    reply.bulk(shown(LOWEST if stream is None else stream.last_id))


@command("SHARDIS.SCRIPT", arity=-3, flags=READS)
def script(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Look up a script (EVALSHA, digest) or a function (FCALL, name). O(its length)

    Returns its flags and, unless FLAGS follows, its text or library; nothing if it is unknown.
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
    """A placeholder: the executor runs the subtransaction that this shard holds instead."""
    raise AssertionError("SHARDIS.COMMIT outside of a COMMIT run")


@command("SHARDIS.RELEASE", arity=-1, flags=READS)
def release(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """A placeholder: the executor ends the transaction and releases its locks instead."""
    raise AssertionError("SHARDIS.RELEASE outside of a RELEASE run")


@command("SHARDIS.SWAP", arity=3, flags=WRITES)
def swap(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """SWAPDB without counting a change, which the first shard does. All shards fail alike."""
    swap_databases(ctx, args)
    ctx.propagate([b"SWAPDB", *args[1:]])
    reply.ok()


@command("SHARDIS.DIGEST", arity=1, flags=READS)
def digest(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """DEBUG DIGEST: return each database's digest, or "" if it is empty."""
    reply.array(ctx.databases)
    for number in range(ctx.databases):
        ctx.database = number
        reply.bulk(of_database(ctx) if ctx.keyspace.size(number) else b"")


@command("SHARDIS.HTSTATS", arity=3, flags=READS)
def hash_tables(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """DEBUG HTSTATS: return a database's key table statistics, then its expiry table's.

    Arguments: the database, and 1 to count chains.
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
    """DEBUG POPULATE: create the keys in our slots.

    Arguments: count, prefix, value size (0: unpadded), and a slot mask (empty: all slots). As in
    Redis, existing keys are kept, and nothing counts as a change, so nothing is saved or
    propagated.
    """
    prefix, size, slots = args[2], int(args[3]), args[4]
    for number in range(int(args[1])):
        key = b"%b:%d" % (prefix, number)
        if (slots and not slots[key_slot(key)]) or ctx.exists(key):
            continue
        value = b"value:%d" % number
        ctx.set_string(key, value[:size].ljust(size, b"\0") if size else value, encode=False)
    reply.ok()
