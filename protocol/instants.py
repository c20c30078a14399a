"""Helpers for commands that depend on the clock, which stands still during an EXEC or script.

This module computes the reply to TIME. It also lists the commands that take a relative TTL, because
that TTL counts from the frozen time.
"""

from __future__ import annotations

from time import time_ns
from typing import Final

from protocol.client.requests import encode

# The commands that take a relative TTL, by its position: right after the key (in seconds or
# milliseconds), or after an EX or PX option.
TTL_IN_SECONDS: Final = "EXPIRE", "HEXPIRE", "SETEX"
TTL_IN_MILLISECONDS: Final = "PEXPIRE", "HPEXPIRE", "PSETEX", "RESTORE"
TTL_IN_OPTION: Final = "SET", "GETEX", "MSETEX", "HSETEX", "HGETEX", "INCREX"
LOCK_WAIT_MS_MAX: Final = 50
"""The longest wait for locks after which a transaction's first frozen time is still used.

After a longer wait, the transaction restarts with a later time and a later position in the global
order.
"""


def instant_us(time_ms: int) -> int:
    """Return the current Unix time in microseconds, kept within the millisecond `time_ms`.

    `time_ms` is the time at which an EXEC or script froze the clock, or 0 for no such limit. If the
    system clock is outside that millisecond, return its last microsecond.
    """
    now_us = time_ns() // 1000
    return now_us if not time_ms or now_us // 1000 == time_ms else time_ms * 1000 + 999


def time_reply(time_us: int) -> bytes:
    return encode([b"%d" % part for part in divmod(time_us, 1_000_000)])
