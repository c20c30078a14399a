"""What TIME reports inside an EXEC or a script, and which commands start a TTL."""

from __future__ import annotations

from time import time_ns
from typing import Final

from protocol.requests import encode

# By where the relative TTL is: right after the key, or after EX or PX.
TTL_IN_SECONDS: Final = "EXPIRE", "HEXPIRE", "SETEX"
TTL_IN_MILLISECONDS: Final = "PEXPIRE", "HPEXPIRE", "PSETEX", "RESTORE"
TTL_IN_OPTION: Final = "SET", "GETEX", "MSETEX", "HSETEX", "HGETEX", "INCREX"
LOCK_WAIT_MS_MAX: Final = 50
"""A script that has waited longer for its keys starts over, at a later position and time."""


def instant_us(time_ms: int) -> int:
    """Return the time in microseconds, kept within the frozen millisecond `time_ms` if any.

    If the system clock is outside that millisecond, return its last microsecond.
    """
    now_us = time_ns() // 1000
    return now_us if not time_ms or now_us // 1000 == time_ms else time_ms * 1000 + 999


def time_reply(time_us: int) -> bytes:
    return encode([b"%d" % part for part in divmod(time_us, 1_000_000)])
