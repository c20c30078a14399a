"""Comparing a string with a value or a digest: DIGEST, DELEX, DELIFEQ and the conditions of SET."""

from __future__ import annotations

from typing import TYPE_CHECKING

from xxhash import xxh3_64_intdigest

from protocol.commands import F, Keys, command
from protocol.errors import CommandError, wrong_count
from protocol.key_specs import COMPARISONS
from shards.arguments.options import word

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

DIGEST_LENGTH = 16


def digest_of(value: bytes) -> bytes:
    return b"%016x" % xxh3_64_intdigest(value)


def holds(comparison: bytes, operand: bytes, value: bytes | None) -> bool:
    """Evaluate one of COMPARISONS. A missing key equals nothing. Raises CommandError."""
    if value is not None and comparison in (b"IFDEQ", b"IFDNE"):
        if len(operand) != DIGEST_LENGTH:
            raise CommandError(b"ERR must be exactly 16 hexadecimal characters")
        value, operand = digest_of(value), operand.lower()
    return (value == operand) == comparison.endswith(b"EQ")


def delete_if(ctx: Context, key: bytes, condition: bool, reply: Reply) -> None:
    deleted = condition and ctx.delete(key)
    if deleted:
        ctx.propagate([b"DEL", key])
        ctx.changed(key, b"del")
    reply.integer(int(deleted))


@command(
    "DIGEST", arity=2, flags=F.READONLY | F.FAST, keys=Keys(1, flags="RO access"), group="string"
)
def digest(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the XXH3 hash of a string in hexadecimal. O(N) for N bytes."""
    value = ctx.read_string(args[1])
    reply.bulk_or_null(None if value is None else digest_of(value))


@command(
    "DELEX",
    arity=-2,
    flags=F.WRITE | F.FAST,
    keys=Keys(1, flags="RW delete variable_flags"),
    group="string",
)
def delex(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete a key, or a string that passes a comparison. O(N) for N bytes compared."""
    key = args[1]
    if len(args) not in (2, 4):
        raise wrong_count(b"delex")
    if len(args) == 2 or not ctx.exists(key, write=True):
        delete_if(ctx, key, True, reply)
        return
    if ctx.type(key, counted=False) != b"string":
        raise CommandError(b"ERR Key should be of string type if conditions are specified")
    if word(args[2]) not in COMPARISONS:
        raise CommandError(b"ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
    delete_if(ctx, key, holds(word(args[2]), args[3], ctx.write_string(key)), reply)


@command(
    "DELIFEQ", arity=3, flags=F.WRITE | F.FAST, keys=Keys(1, flags="RM delete"), group="string"
)
def delifeq(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete a string if it equals a value. O(N) for N bytes."""
    delete_if(ctx, args[1], ctx.write_string(args[1]) == args[2], reply)
