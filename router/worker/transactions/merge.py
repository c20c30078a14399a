"""Helpers for reading raw RESP replies. `protocol.merges` merges the replies of several shards."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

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
    """Return the first error among the replies, or None."""
    return next((reply for reply in replies if is_error(reply)), None)


def integer(reply: bytes) -> int:
    """Parse an integer reply. Raises ReplyError."""
    if reply[:1] != b":":
        raise ReplyError("expected an integer reply")
    return int(reply[1:])


def bulk(reply: bytes) -> bytes:
    """Return the content of a bulk string reply. Raises ReplyError."""
    if reply[:1] != b"$":
        raise ReplyError("expected a bulk string reply")
    return reply[reply.index(b"\n") + 1 : -2]


def items(reply: bytes) -> list[bytes]:
    """Return the raw elements of an array reply, or [] for a null. Raises ReplyError."""
    return elements(reply) or []


def bulks(reply: bytes) -> list[bytes]:
    """Parse an array of bulk strings."""
    lines = reply.split(b"\r\n")
    if len(lines) == 2 * int(lines[0][1:]) + 2:  # no element contains a line break
        return lines[2::2]
    return [bulk(item) for item in items(reply)]


def array(replies: Sequence[bytes]) -> bytes:
    return b"".join([b"*%d\r\n" % len(replies), *replies])
