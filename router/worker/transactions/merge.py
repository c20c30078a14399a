"""Reads raw RESP replies, and merges those of several shards into one."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from random import Random

from protocol.commands import Response
from protocol.replies import ReplyError, elements


def is_error(reply: bytes) -> bool:
    """Whether a raw reply is an error, of either RESP version."""
    return reply[:1] in (b"-", b"!")


def is_null(reply: bytes) -> bool:
    """Whether a raw reply is a null, of either RESP version."""
    return reply in (b"$-1\r\n", b"*-1\r\n", b"_\r\n")


def null(resp: int) -> bytes:
    return b"*-1\r\n" if resp == 2 else b"_\r\n"


def first_error(replies: Iterable[bytes]) -> bytes | None:
    """The first error among the replies."""
    return next((reply for reply in replies if is_error(reply)), None)


def integer(reply: bytes) -> int:
    """The number of an integer reply. Raises ReplyError."""
    if reply[:1] != b":":
        raise ReplyError("expected an integer reply")
    return int(reply[1:])


def bulk(reply: bytes) -> bytes:
    """The content of a bulk string. Raises ReplyError."""
    if reply[:1] != b"$":
        raise ReplyError("expected a bulk string reply")
    return reply[reply.index(b"\n") + 1 : -2]


def items(reply: bytes) -> list[bytes]:
    """The raw elements of an array. Raises ReplyError."""
    return elements(reply) or []


def array(replies: Sequence[bytes]) -> bytes:
    return b"*%d\r\n%b" % (len(replies), b"".join(replies))


def merge(policy: Response, replies: Sequence[bytes]) -> bytes:
    """Merge by a command's response policy. By default, arrays are concatenated.

    Of several errors the first one wins, so that a repeated call answers the same.
    """
    if policy is Response.ONE_SUCCEEDED:
        return next((reply for reply in replies if not is_error(reply)), replies[0])
    if error := first_error(replies):
        return error
    if policy is Response.AGG_SUM:
        return b":%d\r\n" % sum(map(integer, replies))
    if policy is Response.ALL_SUCCEEDED:
        return replies[0]
    if policy is Response.DEFAULT:
        return array([item for reply in replies for item in items(reply)])
    raise ReplyError(f"no merge for the response policy {policy.name}")


def random_key(replies: Sequence[bytes], sizes: Sequence[int], random: Random) -> bytes:
    """One shard's key, each shard by its share of the keys (RANDOMKEY); null when none has one.

    A shard whose last keys expired meanwhile answers null and is left out, whatever its size.
    """
    weights = [max(size, 1) * (not is_null(key)) for key, size in zip(replies, sizes, strict=True)]
    return random.choices(replies, weights)[0] if any(weights) else replies[0]
