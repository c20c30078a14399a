"""HyperLogLog commands, which estimate the number of distinct elements added."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from protocol import reductions
from protocol.commands import F, Keys, command
from protocol.errors import CommandError, quoted
from protocol.strategies import Compute, Summary
from shards.arguments.options import word
from shards.kernels.hll import estimate_union, self_test
from shards.lane.effects import NO_EVENT
from shards.lane.native_only import native_only
from shards.views.hll import Hll

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context


@command(
    "PFADD",
    arity=-2,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=Keys(1, flags="RW insert"),
)
@native_only
def pfadd() -> None:
    """Add elements to a HyperLogLog; return whether its estimate may have changed. O(1) each."""


@command(
    "PFCOUNT",
    arity=-2,
    flags=F.READONLY | F.MAY_REPLICATE,
    verbatim=True,
    keys=Keys(
        1,
        -1,
        flags="RW access",
        notes="RW because it may change the internal representation of the key,"
        " and propagate to replicas",
    ),
    cross=Compute(
        reduce=partial(reductions.sketches, store=b"SHARDIS.PFUNION"),
        summary=Summary(b"SHARDIS.PFSUMMARY", lambda parts: b":%d\r\n" % estimate_union(parts)),
    ),
)
@native_only
def pfcount() -> None:
    """Estimate the cardinality of the union of HyperLogLogs. O(N) for N keys.

    With one key, the estimate is cached in the value, so counting may modify the key.
    """


@command(
    "PFMERGE",
    arity=-2,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=(Keys(1, flags="RW access insert"), Keys(2, -1, flags="RO access")),
    cross=Compute(reduce=partial(reductions.sketches, store=b"PFMERGE")),
)
@native_only
def pfmerge() -> None:
    """Merge HyperLogLogs into the first one. O(N) for N keys."""


@command(
    "PFDEBUG",
    arity=3,
    flags=F.WRITE | F.DENYOOM | F.ADMIN,
    verbatim=True,
    keys=Keys(2, flags="RW access"),
)
def pfdebug(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Inspect a HyperLogLog's internals: GETREG, DECODE, ENCODING, TODENSE. O(1)."""
    key = args[2]
    hll = Hll.open(ctx, key, write=True)
    if not hll.found:
        raise CommandError(b"ERR The specified key does not exist")
    hll.unshare()
    match word(args[1]):
        case b"GETREG":
            make_dense(ctx, key, hll)
            registers = hll.registers()
            reply.array(len(registers))
            for value in registers:
                reply.integer(value)
        case b"DECODE":
            if hll.dense:
                raise CommandError(b"ERR HLL encoding is not sparse")
            reply.bulk(hll.decode())
        case b"ENCODING":
            reply.status(b"dense" if hll.dense else b"sparse")
        case b"TODENSE":
            reply.integer(1 if make_dense(ctx, key, hll) else 0)
        case _:
            raise CommandError(b"ERR Unknown PFDEBUG subcommand '%s'" % quoted(args[1]))


def make_dense(ctx: Context, key: bytes, hll: Hll) -> bool:
    """Convert a HyperLogLog to the dense encoding and store it. Return whether it was sparse."""
    if not hll.to_dense():
        return False
    hll.store()
    ctx.changed(key, NO_EVENT)
    return True


@command(
    "PFSELFTEST",
    arity=1,
    flags=F.ADMIN,
)
def pfselftest(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a self-test of the HyperLogLog registers and estimator. It uses no keys."""
    failure = self_test(ctx.random.getrandbits(64))
    if failure is not None:
        raise CommandError(b"ERR TESTFAILED " + failure.encode())
    reply.ok()
