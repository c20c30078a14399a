"""Argument helpers that several commands share: expiry option names and a count parser."""

from __future__ import annotations

from protocol.errors import CommandError
from shards.arguments.options import int64

EXPIRIES = (b"EX", b"PX", b"EXAT", b"PXAT")


def positive(argument: bytes, error: bytes, maximum: int | None = None) -> int:
    count = int64(argument, error)
    if count < 1 or (maximum is not None and count > maximum):
        raise CommandError(error)
    return count
