"""INCREX: a bounded increment that also sets the TTL, as rate limiters need."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from protocol.commands import F, command
from protocol.errors import CommandError
from shards.arguments.fields import EXPIRIES
from shards.arguments.options import INT64_MAX, INT64_MIN, Option, Options, as_is, int64
from shards.commands.propagation import propagate_deletion
from shards.commands.string import EXPIRE_KEEP, EXPIRE_NONE, UPDATE, given_expiry
from shards.kernels.bounded import add_bounded, parse_bounds

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context


def integer_increment(argument: bytes) -> int:
    return int64(argument, b"ERR Increment is not an integer or out of range")


def float_increment(argument: bytes) -> bytes:
    parse_bounds(argument, None, None)
    return argument


OPTIONS: Final = Options(
    Option(b"BYINT", integer_increment, (b"BYINT", b"BYFLOAT")),
    Option(b"BYFLOAT", float_increment, (b"BYINT", b"BYFLOAT")),
    *(Option(name, as_is, (name,)) for name in (b"LBOUND", b"UBOUND")),
    *(Option(name, as_is, (b"PERSIST", *EXPIRIES)) for name in EXPIRIES),
    Option(b"SATURATE", excludes=(b"SATURATE",)),
    Option(b"PERSIST", excludes=(b"PERSIST", b"ENX", *EXPIRIES)),
    Option(b"ENX", excludes=(b"ENX", b"PERSIST")),
)
BOUNDS: Final = (
    (b"LBOUND", INT64_MIN, b"ERR LBOUND is not an integer or out of range"),
    (b"UBOUND", INT64_MAX, b"ERR UBOUND is not an integer or out of range"),
)


def add_integer(
    value: bytes | None, increment: int, low: int, high: int, *, saturate: bool
) -> tuple[bytes, bytes, bool]:
    """Add `increment` to `value` (None counts as 0), within the bounds `low` and `high`.

    Return (new value, increment applied, whether to store the value). For example, 8 + 5 with
    `high` 10 gives (b"10", b"2", True) with `saturate`, and (b"8", b"0", False) without it.
    """
    old = 0 if value is None else int64(value)
    new = min(max(old + increment, low), high)
    if new != old + increment and not saturate:
        return b"%d" % old, b"0", False
    if not INT64_MIN <= new - old <= INT64_MAX:
        raise CommandError(b"ERR applied increment would overflow")
    return b"%d" % new, b"%d" % (new - old), True


@command("INCREX", arity=-2, flags=F.WRITE | F.DENYOOM | F.FAST, keys=UPDATE, group="string")
def increx(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Increment a number, with optional bounds on the result and an optional TTL. O(1)

    Propagated as a SET.
    """
    key, options = args[1], OPTIONS.parse(args, 2)
    is_float, saturate = b"BYFLOAT" in options, b"SATURATE" in options
    if is_float:
        floats = options[b"BYFLOAT"], options.get(b"LBOUND"), options.get(b"UBOUND")
        parse_bounds(*floats)
    else:
        increment = options.get(b"BYINT", 1)
        low, high = (
            int64(options[name], error) if name in options else default
            for name, default, error in BOUNDS
        )
        if low > high:
            raise CommandError(b"ERR LBOUND can't be greater than UBOUND")
    expiry = given_expiry(ctx.now_ms, b"increx", options)
    if b"ENX" in options and expiry is None:
        raise CommandError(b"ERR ENX flag requires an expiration")

    old = ctx.write_string(key)
    if is_float:
        value, applied, is_stored = add_bounded(old, *floats, saturate)
    else:
        value, applied, is_stored = add_integer(old, increment, low, high, saturate=saturate)
    if is_stored:
        has_ttl = old is not None and ctx.expire_ms(key) not in (None, EXPIRE_NONE)
        expire_ms = EXPIRE_NONE if b"PERSIST" in options else EXPIRE_KEEP
        if expiry and not (has_ttl and b"ENX" in options):
            expire_ms = expiry[1]
        store(ctx, key, value, expire_ms, is_float)
        if has_ttl and expire_ms == EXPIRE_NONE:
            ctx.notify(key, b"persist")
    reply.array(2)
    for number in (value, applied):
        if not is_float:
            reply.integer(int(number))
        elif reply.resp == 2:
            reply.bulk(number)
        else:
            reply.raw(b",%b\r\n" % number)


def store(ctx: Context, key: bytes, value: bytes, expire_ms: int, is_float: bool) -> None:
    if expire_ms > 0 and ctx.has_passed(expire_ms):
        if ctx.delete(key):
            propagate_deletion(ctx, key, lazy=ctx.settings.lazyfree_lazy_expire)
            ctx.changed(key, b"del")
        return
    ctx.set_string(key, value, expire_ms, encode=not is_float)
    ttl = {EXPIRE_NONE: [], EXPIRE_KEEP: [b"KEEPTTL"]}.get(expire_ms, [b"PXAT", b"%d" % expire_ms])
    ctx.propagate([b"SET", key, value, *ttl])
    ctx.changed(key, b"incrbyfloat" if is_float else b"incrby")
    if expire_ms > 0:
        ctx.notify(key, b"expire")
