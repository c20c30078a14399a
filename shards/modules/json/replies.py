"""Builds the replies of JSON commands.

A JSONPath gets an array with one result per match. A legacy path gets a single result.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from protocol.errors import CommandError
from shards.modules.json import errors, limits

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.modules.json.path import Path

Answer = int | float | bytes | Sequence["Answer"] | None


def write(reply: Reply, answer: Answer) -> None:
    if answer is None:
        reply.null()
    elif isinstance(answer, bytes):
        reply.bulk(answer)
    elif isinstance(answer, int) and answer < 1 << 63:
        reply.integer(answer)
    elif isinstance(answer, int | float):
        _write_double(reply, float(answer))
    else:
        reply.array(len(answer))
        for element in answer:
            write(reply, element)


def _write_double(reply: Reply, number: float) -> None:
    """Write a double with the fewest digits, as Redis 8 does."""
    text = repr(number).removesuffix(".0").replace("e-0", "e-").encode()
    if reply.resp == 2:
        reply.bulk(text)
    else:
        reply.raw(b",%b\r\n" % text)


def write_answers(reply: Reply, path: Path, answers: Sequence[Answer]) -> None:
    """Reply with an array of `answers`, which has one result per match of `path`.

    For a legacy path (one without a leading `$`), reply with only the first result, or null.
    """
    write(reply, next(iter(answers), None) if path.is_legacy else answers)


def write_structure(reply: Reply, value: Any) -> None:
    """Write a JSON value as nested RESP arrays, for JSON.RESP."""
    if isinstance(value, dict):
        reply.array(1 + 2 * len(value))
        reply.status(b"{")
        for name, member in value.items():
            reply.bulk(name.encode())
            write_structure(reply, member)
    elif isinstance(value, list):
        reply.array(1 + len(value))
        reply.status(b"[")
        for element in value:
            write_structure(reply, element)
    elif isinstance(value, bool):
        reply.status(b"true" if value else b"false")
    else:
        write(reply, value.encode() if isinstance(value, str) else value)


def check_size(sizes: Iterable[int]) -> None:
    """Raise CommandError as soon as the `sizes` of a reply's parts sum to over REPLY_BYTES_MAX."""
    total = 0
    for size in sizes:
        total += size
        if total > limits.REPLY_BYTES_MAX:
            raise CommandError(errors.REPLY_TOO_LARGE)
