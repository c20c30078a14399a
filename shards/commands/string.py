"""String and counter commands."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from protocol.commands import F, Keys, Response, command
from protocol.errors import WRONG_TYPE, CommandError, wrong_count
from protocol.strategies import AllOrNone, Compute, PerKey
from shards.arguments.fields import EXPIRIES, positive
from shards.arguments.options import INT32_MAX, INT64_MAX, Option, Options, as_is, int64
from shards.kernels.lcs import align
from shards.lane.native_only import native_only

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

EXPIRE_NONE = -1
EXPIRE_KEEP = -2


READ = Keys(1, flags="RO access")
UPDATE = Keys(1, flags="RW access update")
OVERWRITE = Keys(1, flags="OW update")


MSETEX_OPTIONS = Options(
    Option(b"NX", excludes=(b"XX",)),
    Option(b"XX", excludes=(b"NX",)),
    Option(b"KEEPTTL", excludes=EXPIRIES),
    *(Option(name, as_is, (b"KEEPTTL", *{*EXPIRIES} - {name})) for name in EXPIRIES),
)
LCS_OPTIONS = Options(
    Option(b"IDX"), Option(b"LEN"), Option(b"WITHMATCHLEN"), Option(b"MINMATCHLEN", int64)
)


def expire_time(now_ms: int, name: bytes, kind: bytes, argument: bytes) -> int:
    """Convert the argument of an expiry option to a Unix time in ms. Raises CommandError.

    `kind` is EX, PX, EXAT or PXAT. `name` is the command's name, for the error message.
    """
    value = int64(argument)
    limit = INT64_MAX // 1000 if kind in (b"EX", b"EXAT") else INT64_MAX
    if 0 < value <= limit:
        if kind in (b"EX", b"EXAT"):
            value *= 1000
        if kind in (b"EX", b"PX"):
            value += now_ms
        if value <= INT64_MAX:
            return value
    raise CommandError(b"ERR invalid expire time in '%s' command" % name)


def given_expiry(now_ms: int, name: bytes, options: dict[bytes, Any]) -> tuple[bytes, int] | None:
    """Return (option name, Unix time in ms) for the expiry option in `options`, or None.

    `name` is the command's name, for error messages.
    """
    for kind in EXPIRIES:
        if kind in options:
            return kind, expire_time(now_ms, name, kind, options[kind])
    return None


def expiry_of(expiry: tuple[bytes, int] | None, options: dict[bytes, Any]) -> int:
    """Return the expiry to store for a key, given a command's parsed options.

    If `expiry` is an (option name, Unix ms) pair, return its time. Otherwise return EXPIRE_KEEP if
    `options` has KEEPTTL, or else EXPIRE_NONE.
    """
    return expiry[1] if expiry else EXPIRE_KEEP if b"KEEPTTL" in options else EXPIRE_NONE


@command(
    "SET",
    arity=-3,
    flags=F.WRITE | F.DENYOOM,
    keys=Keys(
        1,
        flags="RW access update variable_flags",
        notes="RW and ACCESS due to the optional `GET` argument",
    ),
)
@native_only
def set_() -> None:
    """Set a key to a string, replacing a value of any type, with an optional expiry. O(1)."""


@command(
    "SETNX",
    arity=3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=Keys(1, flags="OW insert"),
)
@native_only
def setnx() -> None:
    """Set a key to a string unless the key exists. O(1)."""


@command(
    "SETEX",
    arity=4,
    flags=F.WRITE | F.DENYOOM,
    keys=OVERWRITE,
)
@native_only
def setex() -> None:
    """Set a key to a string that expires after some seconds. O(1)."""


@command(
    "PSETEX",
    arity=4,
    flags=F.WRITE | F.DENYOOM,
    keys=OVERWRITE,
)
@native_only
def psetex() -> None:
    """Set a key to a string that expires after some milliseconds. O(1)."""


@command(
    "GET",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def get() -> None:
    """Return the string a key holds. O(1)."""


@command(
    "GETSET",
    arity=3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    keys=UPDATE,
)
@native_only
def getset() -> None:
    """Set a key to a string and return the one it held before. O(1)."""


@command(
    "GETDEL",
    arity=2,
    flags=F.WRITE | F.FAST,
    keys=Keys(1, flags="RW access delete"),
)
@native_only
def getdel() -> None:
    """Return the string a key holds and delete the key. O(1)."""


@command(
    "GETEX",
    arity=-2,
    flags=F.WRITE | F.FAST,
    keys=replace(UPDATE, notes="RW and UPDATE because it changes the TTL"),
)
@native_only
def getex() -> None:
    """Return the string a key holds and change the key's expiry. O(1).

    As in Redis, the key is looked up first, so an invalid time is not reported for a missing key.
    """


@command(
    "STRLEN",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, flags="RO"),
)
@native_only
def strlen() -> None:
    """Return the length of the string a key holds, 0 for a missing key. O(1)."""


@command(
    "GETRANGE",
    arity=4,
    flags=F.READONLY,
    keys=READ,
)
@command(
    "SUBSTR",
    arity=4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def getrange() -> None:
    """Return the substring in an inclusive range of offsets. O(N) for N bytes.

    Negative offsets count from the end, and offsets outside the string are clamped.
    """


@command(
    "SETRANGE",
    arity=4,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=Keys(1, flags="RW update"),
)
@native_only
def setrange() -> None:
    """Write bytes into a string at a position, padding it with zero bytes. O(N) for N bytes."""


@command(
    "APPEND",
    arity=3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=Keys(1, flags="RW insert"),
)
@native_only
def append() -> None:
    """Append bytes to the string a key holds, or create it. O(1) amortised."""


@command(
    "INCR",
    arity=2,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=UPDATE,
)
@native_only
def incr() -> None:
    """Add one to the integer a key holds. O(1)."""


@command(
    "DECR",
    arity=2,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=UPDATE,
)
@native_only
def decr() -> None:
    """Subtract one from the integer a key holds. O(1)."""


@command(
    "INCRBY",
    arity=3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=UPDATE,
)
@native_only
def incrby() -> None:
    """Add a number to the integer a key holds. O(1)."""


@command(
    "DECRBY",
    arity=3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=UPDATE,
)
@native_only
def decrby() -> None:
    """Subtract a number from the integer a key holds. O(1)."""


@command(
    "INCRBYFLOAT",
    arity=3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    keys=UPDATE,
)
@native_only
def incrbyfloat() -> None:
    """Add a floating point number to the number a key holds. O(1).

    The result is propagated as a SET, because another machine may round or format it differently.
    """


@command(
    "MGET",
    arity=-2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, -1, flags="RO access"),
    cross=PerKey(),
)
@native_only
def mget() -> None:
    """Return the strings that several keys hold; null for a key without one. O(N) for N keys."""


def pairs(args: list[bytes]) -> list[tuple[bytes, bytes]]:
    """Return the (key, value) pairs in the arguments of an MSET or MSETNX."""
    if len(args) % 2 == 0:
        raise wrong_count(args[0])
    return list(zip(args[1::2], args[2::2], strict=True))


@command(
    "MSET",
    arity=-3,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=Keys(1, -1, 2, flags="OW update"),
    cross=PerKey(merge=Response.ALL_SUCCEEDED),
)
@native_only
def mset() -> None:
    """Set several keys to strings. O(N) for N keys."""


def none_may_exist(args: list[bytes], now_ms: int) -> bool:
    """Validate the arguments of a cross-shard MSETNX, and always return False.

    This is a `must_exist` callback, so False means "write only if none of the keys exists".
    """
    pairs(args)
    return False


@command(
    "MSETNX",
    arity=-3,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=Keys(1, -1, 2, flags="OW insert"),
    cross=AllOrNone(must_exist=none_may_exist, write=lambda args, part: [b"MSET", *part]),
)
@native_only
def msetnx() -> None:
    """Set several keys to strings, unless one of them exists. O(N) for N keys."""


def parse_msetex(args: list[bytes], now_ms: int) -> tuple[int, bool | None, int]:
    """Parse MSETEX, and return (index after the last pair, must_exist, expiry).

    `must_exist` is True for XX, False for NX, and otherwise None. The expiry is a Unix time in ms,
    EXPIRE_KEEP or EXPIRE_NONE.
    """
    end = 2 + 2 * positive(args[1], b"ERR invalid numkeys value", INT32_MAX)
    if end > len(args):
        raise CommandError(b"ERR wrong number of key-value pairs")
    options = MSETEX_OPTIONS.parse(args, end)
    must_exist = True if b"XX" in options else False if b"NX" in options else None
    return end, must_exist, expiry_of(given_expiry(now_ms, b"msetex", options), options)


def unconditional_msetex(args: list[bytes], part: list[bytes]) -> list[bytes]:
    """Return a copy of the MSETEX command `args` that sets only `part`, and has no NX or XX.

    `part` is a flat list of keys and values. The expiry option is kept.
    """
    options = [arg for arg in args[2 + 2 * int(args[1]) :] if arg.upper() not in (b"NX", b"XX")]
    return [b"MSETEX", b"%d" % (len(part) // 2), *part, *options]


@command(
    "MSETEX",
    arity=-4,
    flags=F.WRITE | F.DENYOOM,
    keys=Keys(2, step=2, count_at=1, flags="OW update"),
    # These tips are only reported to clients. The server itself cannot split MSETEX by shard as it
    # does MSET, because NX and XX apply to all keys together.
    tips=("request_policy:multi_shard", "response_policy:all_succeeded"),
    cross=AllOrNone(
        must_exist=lambda args, now_ms: parse_msetex(args, now_ms)[1], write=unconditional_msetex
    ),
)
@native_only
def msetex() -> None:
    """Set several keys with the same expiry. O(N) for N keys.

    With NX, set them only if none of them exists. With XX, only if all of them exist.
    """


@command(
    "LCS",
    arity=-3,
    flags=F.READONLY,
    keys=Keys(1, 2, flags="RO access"),
    cross=Compute(),
)
def lcs(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Find the longest common subsequence of two strings. O(N*M) for strings of N and M bytes.

    As in Redis, the types of the keys are checked before the options are parsed.
    """
    texts: list[bytes | None] = []
    for key in args[1:3]:  # both keys are looked up, even if the first has the wrong type
        try:
            texts.append(ctx.read_string(key) or b"")
        except CommandError as error:
            if error.message != WRONG_TYPE:
                raise
            texts.append(None)
    first, second = texts
    if first is None or second is None:
        raise CommandError(b"ERR The specified keys must contain string values")
    options = LCS_OPTIONS.parse(args, 3)
    indexes, only_length = b"IDX" in options, b"LEN" in options
    if indexes and only_length:
        raise CommandError(b"ERR If you want both the length and indexes, please just use IDX.")
    check_lcs_memory(ctx, len(first), len(second))
    try:
        found = align(first, second, only_length)
    except MemoryError:
        raise CommandError(
            b"ERR Insufficient memory, failed allocating transient memory for LCS"
        ) from None

    if only_length:
        reply.integer(found.length)
    elif found.text is not None and not indexes:
        reply.bulk(found.text)
    else:
        least = options.get(b"MINMATCHLEN", 0)
        with_length = b"WITHMATCHLEN" in options
        matches = [match for match in found.ranges if match[1] - match[0] + 1 >= least]
        reply.map(2)
        reply.bulk(b"matches")
        reply.array(len(matches))
        for first_a, last_a, first_b, last_b in matches:
            reply.array(3 if with_length else 2)
            for first_, last in ((first_a, last_a), (first_b, last_b)):
                reply.array(2)
                reply.integer(first_)
                reply.integer(last)
            if with_length:
                reply.integer(last_a - first_a + 1)
        reply.bulk(b"len")
        reply.integer(found.length)


def check_lcs_memory(ctx: Context, first_length: int, second_length: int) -> None:
    """Raise CommandError if Redis would refuse an LCS of strings this long.

    The limit applies to the size of the dynamic programming table that Redis would allocate,
    although shardis needs less memory.
    """
    longest = (1 << 32) - 2
    if first_length >= longest or second_length >= longest:
        raise CommandError(b"ERR String too long for LCS")
    table_bytes = (first_length + 1) * (second_length + 1) * 4
    if table_bytes > ctx.settings.proto_max_bulk_len:
        raise CommandError(
            b"ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"
        )
