"""The bitmap family: strings as rows of bits, and as integers of any width."""

from __future__ import annotations

from typing import TYPE_CHECKING

from protocol.commands import F, Keys, command
from protocol.errors import SYNTAX, CommandError
from protocol.strategies import Compute
from shards.arguments.options import word
from shards.kernels import bits
from shards.lane.native_only import native_only

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

READ = Keys(1, flags="RO access")
UPDATE = Keys(1, flags="RW access update")

OPERATIONS = {b"AND": bits.AND, b"OR": bits.OR, b"XOR": bits.XOR, b"NOT": bits.NOT}
AGAINST_THE_REST = (b"DIFF", b"DIFF1", b"ANDOR")  # the first source against the OR of the others


@command(
    "SETBIT",
    arity=4,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=UPDATE,
)
@native_only
def setbit() -> None:
    """Set or clear a bit of a string, which grows as far as needed. O(1)."""


@command(
    "GETBIT",
    arity=3,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def getbit() -> None:
    """Return a bit of a string; after its end all are 0. O(1)."""


@command(
    "BITCOUNT",
    arity=-2,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def bitcount() -> None:
    """Count the bits that are set in a string or a range of it. O(N) for N bytes.

    With a `redis-version` below 7.4, a missing key is 0, whatever the other arguments are.
    """


@command(
    "BITPOS",
    arity=-3,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def bitpos() -> None:
    """Find the first bit that is set, or clear. O(N) for N bytes.

    A string without an end of the range goes on with clear bits; a missing key is only those.
    """


def without(string: bytes, mask: bytes) -> bytes:
    return bits.combine(bits.XOR, [string, bits.combine(bits.AND, [string, mask])])


def combined(name: bytes, strings: list[bytes]) -> bytes:
    """The result of a BITOP operator, as long as the longest source."""
    if name in OPERATIONS:
        return bits.combine(OPERATIONS[name], strings)
    if name == b"ONE":
        seen = twice = b""
        for string in strings:
            twice = bits.combine(bits.OR, [twice, bits.combine(bits.AND, [seen, string])])
            seen = bits.combine(bits.OR, [seen, string])
        return bits.combine(bits.XOR, [seen, twice])
    first, rest = strings[0], bits.combine(bits.OR, strings[1:])
    if name == b"ANDOR":
        return bits.combine(bits.AND, [first, rest])
    return without(first, rest) if name == b"DIFF" else without(rest, first)


@command(
    "BITOP",
    arity=-4,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=(Keys(2, flags="OW update"), Keys(3, -1, flags="RO access")),
    cross=Compute(),
)
def bitop(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Combine strings bit by bit and store the result. O(N) for N bytes."""
    name = word(args[1])
    if name not in (*OPERATIONS, *AGAINST_THE_REST, b"ONE"):
        raise CommandError(SYNTAX)
    if name == b"NOT" and len(args) != 4:
        raise CommandError(b"ERR BITOP NOT must be called with a single source key.")
    if name in AGAINST_THE_REST and len(args) < 5:
        raise CommandError(b"ERR BITOP %s must be called with at least two source keys." % name)
    target = args[2]
    result = combined(name, [ctx.read_string(key) or b"" for key in args[3:]])

    if result:
        ctx.set_string(target, result, raw=True)
        ctx.changed(target, b"set")
    elif ctx.clear(target):
        ctx.changed(target, b"del")
    reply.integer(len(result))


@command(
    "BITFIELD",
    arity=-2,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=Keys(
        1,
        flags="RW update access variable_flags",
        notes="This command allows both access and modification of the key",
    ),
)
@native_only
def bitfield() -> None:
    """Read, write and add to integers of any width inside a string. O(1) for each operation."""


@command(
    "BITFIELD_RO",
    arity=-2,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def bitfield_ro() -> None:
    """Read integers of any width inside a string. O(1) for each operation."""
