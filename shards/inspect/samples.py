"""Builds the replies of DEBUG PROTOCOL: a sample of each RESP type, the same as redis-server's."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from protocol.errors import CommandError
from protocol.reply import Reply
from shards.arguments.options import word

WRONG_TYPE_NAME: Final = (
    b"ERR Wrong protocol type name. Please use one of the following: string|integer|double|"
    b"bignum|null|array|set|map|attrib|push|verbatim|true|false"
)


def write_sample(reply: Reply, name: bytes) -> None:
    """Write DEBUG PROTOCOL's sample of the reply type `name`. Raises CommandError if unknown."""
    sample = SAMPLES.get(word(name))
    if sample is None:
        raise CommandError(WRONG_TYPE_NAME)
    sample(reply)


def _numbers(reply: Reply) -> None:
    for number in range(3):
        reply.integer(number)


def _array(reply: Reply) -> None:
    reply.array(3)
    _numbers(reply)


def _set(reply: Reply) -> None:
    reply.set(3)
    _numbers(reply)


def _map(reply: Reply) -> None:
    reply.map(3)
    for number in range(3):
        reply.integer(number)
        reply.boolean(number == 1)


def _attribute(reply: Reply) -> None:
    if reply.resp >= 3:
        reply.attribute(1)
        reply.bulk(b"key-popularity")
        reply.array(2)
        reply.bulk(b"key:123")
        reply.integer(90)
    reply.bulk(b"Some real reply following the attribute")


def _push(reply: Reply) -> None:
    if reply.resp < 3:
        raise CommandError(b"ERR RESP2 is not supported by this command")
    # As in Redis 7.2 and later, a push sent during a command follows that command's reply.
    reply.bulk(b"Some real reply following the push reply")
    reply.push(2)
    reply.bulk(b"server-cpu-usage")
    reply.integer(42)


SAMPLES: Final[dict[bytes, Callable[[Reply], None]]] = {
    b"STRING": lambda reply: reply.bulk(b"Hello World"),
    b"INTEGER": lambda reply: reply.integer(12345),
    b"DOUBLE": lambda reply: reply.double(3.141),
    b"BIGNUM": lambda reply: reply.big_number(b"1234567999999999999999999999999999999"),
    b"NULL": lambda reply: reply.null(),
    b"ARRAY": _array,
    b"SET": _set,
    b"MAP": _map,
    b"ATTRIB": _attribute,
    b"PUSH": _push,
    b"VERBATIM": lambda reply: reply.verbatim(b"This is a verbatim\nstring"),
    b"TRUE": lambda reply: reply.boolean(True),
    b"FALSE": lambda reply: reply.boolean(False),
}
