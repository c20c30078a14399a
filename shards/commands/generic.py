"""Generic commands: keys of any type, expiry, and whole databases."""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import TYPE_CHECKING

from protocol.client.requests import decode
from protocol.commands import F, Keys, Place, Request, Response, command
from protocol.errors import NOT_IN_CLUSTER, SAME_OBJECT, SYNTAX, CommandError, unknown_subcommand
from protocol.introspection.help import help_reply
from protocol.numbers import parse_int64
from protocol.replies import elements
from protocol.scan_pages import merge_pages
from protocol.strategies import Compute, FanOut, PerKey, Rename, Stepwise
from shards.arguments.options import Option, Options, int32, word
from shards.commands.propagation import propagate_flush, restore_for_copy
from shards.lane.native_only import native_only

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

EXPIRE_NONE = -1
# Redis shares one object for each integer below this, except under an LRU or LFU policy.
SHARED_INTEGERS = 10000
SHARED_REFERENCES = (1 << 31) - 1

DATABASE_OUT_OF_RANGE = b"ERR DB index is out of range"
POLICY_ADVICE = (
    b" Please note that when switching between policies at runtime LRU and LFU data will take"
    b" some time to adjust."
)
LFU_SELECTED = b"ERR An LFU maxmemory policy is selected, idle time not tracked." + POLICY_ADVICE
LFU_NOT_SELECTED = (
    b"ERR An LFU maxmemory policy is not selected, access frequency not tracked." + POLICY_ADVICE
)


# Keys


@command(
    "DEL",
    arity=-2,
    flags=F.WRITE,
    verbatim=True,
    keys=Keys(1, -1, flags="RM delete"),
    cross=PerKey(merge=Response.AGG_SUM),
)
@command(
    "UNLINK",
    arity=-2,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=Keys(1, -1, flags="RM delete"),
    cross=PerKey(merge=Response.AGG_SUM),
)
@native_only
def delete() -> None:
    """Delete keys, and return how many existed. O(N) for N keys."""


@command(
    "EXISTS",
    arity=-2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, -1, flags="RO"),
    cross=PerKey(merge=Response.AGG_SUM),
)
@native_only
def exists() -> None:
    """Count the keys that exist; one named twice counts twice. O(N) for N keys."""


@command(
    "TOUCH",
    arity=-2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, -1, flags="RO"),
    cross=PerKey(merge=Response.AGG_SUM),
)
@native_only
def touch() -> None:
    """Update the access time of keys, and return how many exist. O(N) for N keys."""


@command(
    "TYPE",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, flags="RO"),
)
@native_only
def type_() -> None:
    """Return the name of a key's type, `none` for a missing key. O(1)."""


@command(
    "RENAME",
    arity=3,
    flags=F.WRITE | F.LINKED,
    verbatim=True,
    keys=(Keys(1, flags="RW access delete"), Keys(2, flags="OW update")),
    cross=Rename(overwrites=True),
)
@native_only
def rename() -> None:
    """Rename a key, overwriting the destination. O(1)."""


@command(
    "RENAMENX",
    arity=3,
    flags=F.WRITE | F.FAST | F.LINKED,
    verbatim=True,
    keys=(Keys(1, flags="RW access delete"), Keys(2, flags="OW insert")),
    cross=Rename(overwrites=False),
)
@native_only
def renamenx() -> None:
    """Rename a key, unless the destination exists. O(1)."""


def database_number(argument: bytes, databases: int) -> int:
    """Parse a database number, and check that it is in range."""
    number = int32(argument)
    if not 0 <= number < databases:
        raise CommandError(DATABASE_OUT_OF_RANGE)
    return number


@dataclass(frozen=True, slots=True)
class CopyOptions:
    """The parsed options of COPY."""

    database: int  # the destination database
    replace: bool


def copy_options(args: list[bytes], databases: int, current: int) -> CopyOptions:
    """Parse COPY's options. Raises CommandError, including for a key copied onto itself.

    `databases` is the number of databases, and `current` is the client's selected database.
    """
    options = Options(
        Option(b"REPLACE"), Option(b"DB", lambda argument: database_number(argument, databases))
    ).parse(args, 3)
    database = options.get(b"DB", current)
    if database == current and args[1] == args[2]:
        raise CommandError(SAME_OBJECT)
    return CopyOptions(database, b"REPLACE" in options)


def copy_for_redis(ctx: Context, request: bytes) -> tuple[list[bytes], int] | None:
    """Return a RESTORE to replicate instead of `request`, a COPY (in RESP) that has just run.

    A Redis replica cannot COPY some module types. For those, return (RESTORE command, database to
    run it in). For all other types, or if replication is off, return None.
    """
    args = decode(request)
    database = copy_options(args, ctx.databases, ctx.database).database
    restore = restore_for_copy(ctx, args[2], database)
    return (restore, database) if restore else None


@command(
    "COPY",
    arity=-3,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=(Keys(1, flags="RO access"), Keys(2, flags="OW update")),
    cross=Compute(
        event=b"copy_to",
        keeps_target=lambda args: len(args) == 3,
        duplicates=lambda args: all(arg.upper() == b"REPLACE" for arg in args[3:]),
        leaves_database=lambda args: len(args) > 4,
    ),
)
@native_only
def copy() -> None:
    """Copy a key with its expiry to another name or database. O(N) for N nested items."""


@command(
    "MOVE",
    arity=3,
    extended=True,
    flags=F.WRITE | F.FAST,
    keys=Keys(1, flags="RW access update"),
    cross=Stepwise(),
)
@native_only
def move() -> None:
    """Move a key to another database. If it exists there, this needs REPLACE. O(1)."""


# Expiry


@command(
    "EXPIRE",
    arity=-3,
    flags=F.WRITE | F.FAST,
    keys=Keys(1, flags="RW update"),
)
@native_only
def expire() -> None:
    """Set a key's TTL in seconds. O(1)."""


@command(
    "PEXPIRE",
    arity=-3,
    flags=F.WRITE | F.FAST,
    keys=Keys(1, flags="RW update"),
)
@native_only
def pexpire() -> None:
    """Set a key's TTL in milliseconds. O(1)."""


@command(
    "EXPIREAT",
    arity=-3,
    flags=F.WRITE | F.FAST,
    keys=Keys(1, flags="RW update"),
)
@native_only
def expireat() -> None:
    """Set a key's expiry as a Unix time in seconds. O(1)."""


@command(
    "PEXPIREAT",
    arity=-3,
    flags=F.WRITE | F.FAST,
    keys=Keys(1, flags="RW update"),
)
@native_only
def pexpireat() -> None:
    """Set a key's expiry as a Unix time in milliseconds. O(1)."""


@command(
    "TTL",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, flags="RO access"),
    tips=("nondeterministic_output",),
)
@native_only
def ttl() -> None:
    """Return a key's TTL in seconds: -1 if it has none, -2 if the key is missing. O(1)."""


@command(
    "PTTL",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, flags="RO access"),
    tips=("nondeterministic_output",),
)
@native_only
def pttl() -> None:
    """Return a key's TTL in milliseconds: -1 if it has none, -2 if the key is missing. O(1)."""


@command(
    "EXPIRETIME",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, flags="RO access"),
)
@native_only
def expiretime() -> None:
    """Return the Unix time in seconds at which a key expires. O(1)."""


@command(
    "PEXPIRETIME",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, flags="RO access"),
)
@native_only
def pexpiretime() -> None:
    """Return the Unix time in milliseconds at which a key expires. O(1)."""


@command(
    "PERSIST",
    arity=2,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=Keys(1, flags="RW update"),
)
@native_only
def persist() -> None:
    """Remove a key's TTL. O(1)."""


# Whole databases. Each shard handles its own keys, and the worker merges the replies.

PARTIAL = F.READONLY | F.INTERNAL | F.TOUCHES_ARBITRARY_KEYS


@command(
    "SCAN",
    arity=-2,
    flags=F.READONLY | F.TOUCHES_ARBITRARY_KEYS,
    cross=FanOut(merge_pages, Request.SPECIAL, partial="SHARDIS.SCAN", cursor_at=1),
    tips=("nondeterministic_output",),
)
@native_only
def scan() -> None:
    """Iterate over the keys in small steps. O(1) for each call.

    The cursor's low bits hold a slot number, which tells the worker which shard to ask.
    """


@command("SHARDIS.SCAN", arity=-2, flags=PARTIAL, place=Place.FANOUT)
@native_only
def scan_page() -> None:
    """Scan this shard's keys from a SCAN cursor, and reply with one page of results. O(COUNT).

    protocol/scan_pages describes the page, and merges the pages of all shards.
    """


@command(
    "KEYS",
    arity=2,
    flags=F.READONLY,
    cross=FanOut(Response.DEFAULT),
    tips=("request_policy:all_shards", "nondeterministic_output_order"),
    acl=("keyspace", "dangerous"),
)
@native_only
def keys() -> None:
    """Return all keys that match a pattern. O(N) for N keys in the database."""


def has_expired(ctx: Context, key: bytes) -> bool:
    """Whether a key has expired or does not exist. The check does not count as a read."""
    expire_ms = ctx.keyspace.expire_ms(ctx.database, key)
    return expire_ms is None or (expire_ms != EXPIRE_NONE and expire_ms < ctx.keyspace.now_ms)


def choose_key(args: list[bytes], replies: list[bytes]) -> bytes:
    """Merge the shards' SHARDIS.RANDOMKEY replies into the raw reply to RANDOMKEY.

    Each shard's key is chosen in proportion to the shard's size. The reply is null if all shards
    are empty.
    """
    offers = [elements(reply) or [] for reply in replies]
    sizes = [int(size[1:]) for size, _ in offers]
    if not any(sizes):  # as in Redis, a replica with only expired keys returns one of them
        sizes = [key not in (b"$-1\r\n", b"_\r\n") for _, key in offers]
    return (random.choices(offers, sizes) if any(sizes) else offers)[0][1]


@command(
    "RANDOMKEY",
    arity=1,
    flags=F.READONLY | F.TOUCHES_ARBITRARY_KEYS,
    cross=FanOut(choose_key, partial="SHARDIS.RANDOMKEY"),
    tips=("request_policy:all_shards", "response_policy:special", "nondeterministic_output"),
)
def randomkey(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return a random key, or null if the database is empty. O(1)."""
    reply.bulk_or_null(ctx.keyspace.random_key(ctx.database))


@command("SHARDIS.RANDOMKEY", arity=1, flags=PARTIAL, place=Place.FANOUT)
def offer_key(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with [weight, a random key or null], this shard's candidate for RANDOMKEY. O(1).

    The weight is the size of the database on this shard, or 0 if no unexpired key was found.
    """
    key = ctx.keyspace.random_key(ctx.database)
    reply.array(2)
    reply.integer(0 if key is None or has_expired(ctx, key) else ctx.keyspace.size(ctx.database))
    reply.bulk_or_null(key)


@command("SHARDIS.KEYCOUNTS", arity=1, flags=PARTIAL, place=Place.FANOUT)
@native_only
def key_counts() -> None:
    """Reply with this shard's key counts for each non-empty database. O(databases).

    The reply is one string of packed `Record` structs (actors/ipc/live_counts).
    """


@command(
    "DBSIZE",
    arity=1,
    flags=F.READONLY | F.FAST,
    cross=FanOut(Response.AGG_SUM),
    acl=("keyspace",),
    group="server",
)
@native_only
def dbsize() -> None:
    """Return how many keys the database has. O(1)."""


def is_lazy_flush(ctx: Context, args: list[bytes]) -> bool:
    """Return whether a FLUSHDB or FLUSHALL should free memory in the background.

    An ASYNC or SYNC argument decides. Without one, `lazyfree-lazy-user-flush` does. A large
    database is freed in the background anyway: see `Context.flush`.
    """
    if len(args) == 1:
        return bool(ctx.settings.lazyfree_lazy_user_flush)
    if len(args) > 2 or word(args[1]) not in (b"ASYNC", b"SYNC"):
        raise CommandError(SYNTAX)
    return word(args[1]) == b"ASYNC"


@command(
    "FLUSHDB",
    arity=-1,
    flags=F.WRITE,
    cross=FanOut(Response.ALL_SUCCEEDED),
    acl=("keyspace", "dangerous"),
    group="server",
)
def flushdb(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete all keys of the database. O(N) for N keys.

    It is propagated even if the database was empty, because a replica's might not be.
    """
    lazily = is_lazy_flush(ctx, args)
    propagate_flush(ctx, args, [ctx.database])
    save_indexes(ctx, ctx.database)
    ctx.flush(ctx.database, lazily)
    ctx.flushed()
    reply.ok()


@command(
    "FLUSHALL",
    arity=-1,
    flags=F.WRITE,
    cross=FanOut(Response.ALL_SUCCEEDED),
    acl=("keyspace", "dangerous"),
    group="server",
)
def flushall(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete all keys of all databases. O(N) for N keys."""
    lazily = is_lazy_flush(ctx, args)
    propagate_flush(ctx, args, range(ctx.databases))
    save_indexes(ctx, 0)
    for database in range(ctx.databases):
        ctx.flush(database, lazily)
    ctx.flushed(everything=True)
    reply.ok()


@command("SHARDIS.FREED", arity=1, flags=F.READONLY | F.INTERNAL)
def freed(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with how many objects the background thread has freed, and how many wait. O(1)."""
    reply.array(2)
    reply.integer(ctx.keyspace.lazyfreed)
    reply.integer(ctx.keyspace.lazyfree_pending)


@command(
    "SWAPDB",
    arity=3,
    flags=F.WRITE | F.FAST,
    cross=FanOut(Response.DEFAULT, Request.DEFAULT),
    acl=("keyspace", "dangerous"),
    group="server",
)
def swapdb(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Exchange two databases for all clients at once. O(1) in the number of keys."""
    if ctx.cluster:
        raise CommandError(NOT_IN_CLUSTER % b"SWAPDB")
    swap_databases(ctx, args)
    ctx.keyspace.changes += 1
    ctx.propagate(args)
    reply.ok()


def swap_databases(ctx: Context, args: list[bytes]) -> None:
    """Swap the two databases that `args` names. Raises CommandError."""
    first = int32(args[1], b"ERR invalid first DB index")
    second = int32(args[2], b"ERR invalid second DB index")
    if not (0 <= first < ctx.databases and 0 <= second < ctx.databases):
        raise CommandError(DATABASE_OUT_OF_RANGE)
    save_indexes(ctx, first, second)
    ctx.swap(first, second)
    if first != second:
        ctx.flushed()  # what tracking clients have cached is outdated
    if ctx.search is not None and (first == 0) != (second == 0):
        ctx.search.swapped()


def save_indexes(ctx: Context, *replaced: int) -> None:
    """Prepare the search indexes for a rollback, before some databases are flushed or swapped."""
    if ctx.search is not None and 0 in replaced:
        ctx.search.save_for_rollback()


# OBJECT


OBJECT_HELP = (
    b"ENCODING <key>",
    b"    Show the internal encoding of a key's value.",
    b"FREQ <key>",
    b"    Show a key's logarithmic access frequency counter (LFU policies only).",
    b"HOTKEYS [COUNT <count>]",
    b"    List the most frequently accessed keys.",
    b"IDLETIME <key>",
    b"    Show the seconds since a key was last accessed (not with LFU policies).",
    b"REFCOUNT <key>",
    b"    Show the reference count of a key's value.",
)


@command("OBJECT", arity=-2)
def object_(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown OBJECT subcommand."""
    raise unknown_subcommand(args)


@command(
    "OBJECT|HELP",
    arity=2,
    flags=F.LOADING | F.STALE,
)
def object_help(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe the subcommands of OBJECT. O(1)."""
    help_reply(reply, b"OBJECT", OBJECT_HELP)


@command(
    "OBJECT|ENCODING",
    arity=3,
    flags=F.READONLY,
    keys=Keys(2, flags="RO"),
    tips=("nondeterministic_output",),
)
@native_only
def object_encoding() -> None:
    """Return how a key's value is stored in memory. O(1)."""


@command(
    "OBJECT|FREQ",
    arity=3,
    flags=F.READONLY,
    keys=Keys(2, flags="RO"),
    tips=("nondeterministic_output",),
)
def object_freq(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return a key's logarithmic access frequency counter. O(1)."""
    if not ctx.look(args[2]):
        reply.null()
        return
    if not uses_lfu(ctx):
        raise CommandError(LFU_NOT_SELECTED)
    reply.integer(ctx.keyspace.frequency(ctx.database, args[2]) or 0)


@command(
    "OBJECT|IDLETIME",
    arity=3,
    flags=F.READONLY,
    keys=Keys(2, flags="RO"),
    tips=("nondeterministic_output",),
)
def object_idletime(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the seconds since a key was last accessed. O(1)."""
    if not ctx.look(args[2]):
        reply.null()
        return
    if uses_lfu(ctx):
        raise CommandError(LFU_SELECTED)
    reply.integer(ctx.keyspace.idle_seconds(ctx.database, args[2]) or 0)


def uses_lfu(ctx: Context) -> bool:
    return ctx.settings.maxmemory_policy.endswith(b"-lfu")


@command(
    "OBJECT|REFCOUNT",
    arity=3,
    flags=F.READONLY,
    keys=Keys(2, flags="RO"),
    tips=("nondeterministic_output",),
)
@native_only
def object_refcount() -> None:
    """Return how many references there are to a key's value. O(1)."""


def references(ctx: Context, encoding: bytes | None, text: bytes | None) -> int:
    """Return the refcount that Redis would report: 1, or INT_MAX for a shared integer.

    `encoding` is the key's OBJECT ENCODING. `text` is the key's value, which is ignored unless the
    encoding is "int".
    """
    if encoding != b"int":
        return 1
    if ctx.settings.maxmemory_policy.endswith((b"-lru", b"-lrm", b"-lfu", b"-density")):
        return 1
    value = parse_int64(text or b"")
    return SHARED_REFERENCES if value is not None and 0 <= value < SHARED_INTEGERS else 1
