"""Implements the parts of DEBUG and MEMORY that run in a shard."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from typing import TYPE_CHECKING
from zlib import crc32

from protocol.commands import F, Keys, Place, command
from protocol.errors import NO_SUCH_KEY, CommandError, bad_subcommand, unknown_subcommand
from protocol.glob import match
from protocol.introspection.help import help_reply
from protocol.numbers import parse_int64
from protocol.strategies import InPlace
from shards.arguments.options import word
from shards.commands.generic import references
from shards.inspect.digest import of_value
from shards.inspect.hashtables import NOTHING, text
from shards.inspect.layout import dict_figures, listpack_lines, quicklist_figures, quicklist_lines
from shards.inspect.samples import write_sample
from shards.inspect.unseen import unseen
from shards.lane.native_only import native_only

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

logger = logging.getLogger("shardis")

DEBUG_HELP = (
    b"DIGEST",
    b"    Return a digest of the whole dataset.",
    b"DIGEST-VALUE [<key> ...]",
    b"    Return a digest of each key's value.",
    b"ERROR <string>",
    b"    Return the given string as an error reply.",
    b"HTSTATS <database> [FULL]",
    b"    Show a database's hash table stats, summed over all slots.",
    b"    FULL adds the fill distribution.",
    b"HTSTATS-KEY <key> [FULL]",
    b"    Show stats for the hash table that stores a key's value.",
    b"LISTPACK <key>",
    b"    Dump a key's listpack to the server log.",
    b"OBJECT <key>",
    b"    Show how a key and its value are stored.",
    b"QUICKLIST <key> [<0|1>]",
    b"    Dump a list's quicklist nodes to the server log. 1 includes the elements.",
    b"QUICKLIST-PACKED-THRESHOLD <size>",
    b"    Store list elements of at least this size (e.g. 1mb) as plain nodes. 0 resets it.",
    b"SET-ACTIVE-EXPIRE <0|1>",
    b"    Enable (1, default) or disable (0) active expiry. Keys still expire on access.",
    b"SET-SKIP-CHECKSUM-VALIDATION <0|1>",
    b"    If 1, RESTORE skips checksum validation.",
    b"SLEEP <seconds>",
    b"    Block the server for the given number of seconds (decimals allowed).",
    b"STRINGMATCH-LEN <pattern> <string>",
    b"    Return 1 if the glob pattern matches the string, otherwise 0.",
)
MEMORY_HELP = (
    b"BIGKEYS [BY MEMORY|LENGTH] [COUNT <count>]",
    b"    List the largest keys by memory usage or element count.",
    b"DOCTOR",
    b"    Report memory problems.",
    b"MALLOC-STATS",
    b"    Show each shard's allocator stats.",
    b"PURGE",
    b"    Release free memory to the operating system.",
    b"STATS",
    b"    Show a breakdown of memory usage.",
    b"USAGE <key> [SAMPLES <count>]",
    b"    Show the bytes used by a key and its value. SAMPLES has no effect, because",
    b"    all elements are always counted.",
)

# The prefixes that C's strtod and atoi parse. Those functions never fail.
LEADING_FLOAT = re.compile(rb"\s*([+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)")
LEADING_INTEGER = re.compile(rb"\s*([+-]?[0-9]+)")
MEMORY_VALUE = re.compile(rb"([0-9]{0,127})(|b|k|kb|m|mb|g|gb)", re.IGNORECASE)
MEMORY_UNITS = {
    b"k": 1000,
    b"kb": 1 << 10,
    b"m": 1000**2,
    b"mb": 1 << 20,
    b"g": 1000**3,
    b"gb": 1 << 30,
}
PACKED_THRESHOLD_MAX = (1 << 32) - (1 << 20)
BAD_PACKED_THRESHOLD = b"ERR argument must be a memory value bigger than 1 and smaller than 4gb"

NO_HASH_TABLE = b"ERR The value stored at the specified key is not represented using an hash table"


@command(
    "DEBUG",
    arity=-2,
    flags=F.ADMIN | F.NOSCRIPT | F.LOADING | F.STALE | F.PROTECTED,
    # The process that holds the connection routes each subcommand: shards/fanout/debug.py.
    place=Place.FANOUT,
)
def debug(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a DEBUG subcommand, which inspects the shard or changes its behaviour for tests."""
    subcommand = word(args[1])
    if subcommand == b"ERROR" and len(args) == 3:
        raise CommandError(args[2])
    elif subcommand == b"OBJECT" and len(args) == 3:
        reply.status(describe(ctx, args[2]))
    elif subcommand == b"HTSTATS-KEY" and len(args) >= 3:
        reply.verbatim(hash_table(ctx, args[2], full=wants_all(args)))
    elif subcommand == b"LISTPACK" and len(args) == 3:
        log_listpack(ctx, args[2])
        reply.status(b"Listpack structure printed on stdout")
    elif subcommand == b"QUICKLIST" and 3 <= len(args) <= 4:
        log_quicklist(ctx, args[2], LEADING_INTEGER.match(args[3]) if len(args) == 4 else None)
        reply.status(b"Quicklist structure printed on stdout")
    elif subcommand == b"QUICKLIST-PACKED-THRESHOLD" and len(args) == 3:
        ctx.keyspace.set_limits({"list-packed-threshold": packed_threshold(args[2])})
        reply.ok()
    elif subcommand == b"DIGEST-VALUE":
        reply.array(len(args) - 2)
        with unseen(ctx):
            for key in args[2:]:
                reply.status(of_value(ctx, key).hex().encode())
    elif subcommand == b"PROTOCOL" and len(args) == 3:  # only scripts send this to a shard
        write_sample(reply, args[2])
    elif subcommand == b"SLEEP" and len(args) == 3:
        found = LEADING_FLOAT.match(args[2])
        ctx.sleep(max(float(found[1]) if found else 0.0, 0.0))
        reply.ok()
    elif subcommand == b"SET-ACTIVE-EXPIRE" and len(args) == 3:
        ctx.settings.active_expire = is_on(args[2])
        reply.ok()
    elif subcommand == b"SET-SKIP-CHECKSUM-VALIDATION" and len(args) == 3:
        ctx.settings.skip_checksum_validation = is_on(args[2])
        reply.ok()
    elif subcommand == b"STRINGMATCH-LEN" and len(args) == 4:
        reply.integer(match(args[2], args[3]))
    else:
        raise bad_subcommand(args)


def is_on(argument: bytes) -> bool:
    """Parse an on/off argument as C's atoi does: any number but 0 is on."""
    number = LEADING_INTEGER.match(argument)
    return number is not None and int(number[1]) != 0


def describe(ctx: Context, key: bytes) -> bytes:
    """Return the DEBUG OBJECT line for a key, even if it has expired."""
    keyspace, database = ctx.keyspace, ctx.database
    encoding = keyspace.encoding(database, key)
    if encoding is None:
        raise CommandError(NO_SUCH_KEY)
    idle_seconds = keyspace.idle_seconds(database, key) or 0
    lru = (ctx.keyspace.now_ms // 1000 - idle_seconds) & 0xFFFFFF
    with unseen(ctx):
        value = ctx.write_string(key) if encoding in (b"int", b"embstr", b"raw") else None
    # Report a hash of the key as the address. Callers use it to see whether a value changed in
    # place, and our entries stay in place for as long as their key exists.
    return (
        b"Value at:0x%x refcount:%d encoding:%s serializedlength:%d lru:%d lru_seconds_idle:%d%s"
        % (
            crc32(key),
            references(ctx, encoding, value),
            encoding,
            (
                keyspace.memory_usage(database, key) or 0
                if value is None
                else serialized_length(value)
            ),
            lru,
            idle_seconds,
            describe_nodes(ctx, key) if encoding == b"quicklist" else b"",
        )
    )


def describe_nodes(ctx: Context, key: bytes) -> bytes:
    """Return the extra DEBUG OBJECT fields of a quicklist. O(nodes)."""
    figures = quicklist_figures(ctx.keyspace, ctx.database, key)
    if figures is None:
        return b""
    nodes, count, fill, depth, size = figures
    return (
        b" ql_nodes:%d ql_avg_node:%.2f ql_listpack_max:%d ql_compressed:%d"
        b" ql_uncompressed_size:%d" % (nodes, count / nodes, fill, depth != 0, size)
    )


def wants_all(args: list[bytes]) -> bool:
    """Whether a DEBUG HTSTATS or HTSTATS-KEY has the FULL option. Other arguments are ignored."""
    return len(args) > 3 and word(args[3]) == b"FULL"


def hash_table(ctx: Context, key: bytes, full: bool) -> bytes:
    """Return the DEBUG HTSTATS-KEY text for a key. `full` adds chain lengths, in O(buckets)."""
    if not ctx.look(key):
        raise CommandError(NO_SUCH_KEY)
    figures = dict_figures(ctx.keyspace, ctx.database, key, full)
    if figures is None:
        raise CommandError(NO_HASH_TABLE)
    return text((figures, NOTHING), full)


def log_listpack(ctx: Context, key: bytes) -> None:
    """Write a key's listpack to the server log, for DEBUG LISTPACK (Redis uses stdout). O(N)."""
    log_lines(
        ctx,
        key,
        lambda: listpack_lines(ctx.keyspace, ctx.database, key),
        b"Not a listpack encoded object.",
    )


def log_quicklist(ctx: Context, key: bytes, level: re.Match[bytes] | None) -> None:
    """Write a key's quicklist nodes to the server log, for DEBUG QUICKLIST key [level].

    `level[1]` is the text of that optional integer. If it is given and not 0, the list's elements
    are logged too, which is O(N).
    """
    full = level is not None and int(level[1]) != 0
    log_lines(
        ctx,
        key,
        lambda: quicklist_lines(ctx.keyspace, ctx.database, key, full),
        b"Not a quicklist encoded object.",
    )


def log_lines(
    ctx: Context, key: bytes, layout: Callable[[], list[str] | None], error: bytes
) -> None:
    """Write the lines that `layout` returns for `key` to the server log.

    `layout` returns None if the key has the wrong encoding; then raise CommandError with `error`.
    """
    if not ctx.look(key):
        raise CommandError(NO_SUCH_KEY)
    lines = layout()
    if lines is None:
        raise CommandError(b"ERR " + error)
    for line in lines:
        logger.info("%r: %s", key, line)


def packed_threshold(argument: bytes) -> int:
    """Parse the argument of DEBUG QUICKLIST-PACKED-THRESHOLD, such as "1mb", into bytes.

    List elements of at least this size get a node of their own. 0 means the default.
    """
    found = MEMORY_VALUE.fullmatch(argument.partition(b"\0")[0])
    if found is None:
        raise CommandError(BAD_PACKED_THRESHOLD)
    # Mimic C's unsigned arithmetic: the number saturates, and the unit may then overflow it.
    size = min(int(found[1] or b"0"), (1 << 64) - 1) * MEMORY_UNITS.get(found[2].lower(), 1)
    size &= (1 << 64) - 1
    if size > PACKED_THRESHOLD_MAX:
        raise CommandError(BAD_PACKED_THRESHOLD)
    return size


def serialized_length(value: bytes) -> int:
    """Return a string's uncompressed size in an RDB file. O(1)."""
    if len(value) <= 11:
        number = parse_int64(value)
        if number is not None:
            for length, bits in ((2, 8), (3, 16), (5, 32)):
                if -(1 << bits - 1) <= number < 1 << bits - 1:
                    return length
    for length, limit in ((1, 1 << 6), (2, 1 << 14), (5, 1 << 32)):
        if len(value) < limit:
            return length + len(value)
    return 9 + len(value)


@command("MEMORY", arity=-2)
def memory(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown MEMORY subcommand."""
    raise unknown_subcommand(args)


@command(
    "MEMORY|HELP",
    arity=2,
    flags=F.LOADING | F.STALE,
)
def memory_help(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe the subcommands of MEMORY. O(1)."""
    help_reply(reply, b"MEMORY", MEMORY_HELP)


@command(
    "MEMORY|USAGE",
    arity=-3,
    flags=F.READONLY,
    keys=Keys(2, flags="RO"),
    cross=InPlace(),
)
@native_only
def memory_usage() -> None:
    """Return how many bytes a key and its value take. O(1)

    SAMPLES is validated but has no effect, because the keyspace knows the size of every value.
    """
