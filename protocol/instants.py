"""What TIME reports inside an EXEC or a script, whose keys all see one millisecond."""

from __future__ import annotations

from time import time_ns

from protocol.requests import encode


def instant_us(time_ms: int | None) -> int:
    """The system clock if it is within this millisecond or there is none; otherwise its end."""
    now_us = time_ns() // 1000
    return now_us if not time_ms or now_us // 1000 == time_ms else time_ms * 1000 + 999


def time_reply(time_ms: int) -> bytes:
    return encode([b"%d" % part for part in divmod(instant_us(time_ms), 1_000_000)])
