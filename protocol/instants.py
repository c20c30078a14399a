"""Helpers for the frozen clock: time stands still while an EXEC or a script runs.

This module computes the reply to TIME under that clock. It also lists the commands that set a
relative TTL, because such a TTL starts at the frozen time.
"""

from __future__ import annotations

from time import time_ns
from typing import Final

from protocol.requests import encode

# The commands that take a relative TTL, by its position: right after the key (in seconds or
# milliseconds), or after an EX or PX option.
TTL_IN_SECONDS: Final = "EXPIRE", "HEXPIRE", "SETEX"
TTL_IN_MILLISECONDS: Final = "PEXPIRE", "HPEXPIRE", "PSETEX", "RESTORE"
TTL_IN_OPTION: Final = "SET", "GETEX", "MSETEX", "HSETEX", "HGETEX", "INCREX"
LOCK_WAIT_MS_MAX: Final = 50
"""The longest wait for locks after which a transaction's frozen time is still used.

After a longer wait, the transaction restarts with a later time and a later position in the global
order.
"""


def instant_us(time_ms: int) -> int:
    """Return the Unix time in microseconds, consistent with a clock frozen at `time_ms`.

    An EXEC or script freezes the clock at one millisecond. If the system clock is outside that
    millisecond, return `time_ms * 1000 + 999`. A `time_ms` of 0 means that the clock is not frozen.
    """
    now_us = time_ns() // 1000
    return now_us if not time_ms or now_us // 1000 == time_ms else time_ms * 1000 + 999


def time_reply(time_us: int) -> bytes:
    return encode([b"%d" % part for part in divmod(time_us, 1_000_000)])
