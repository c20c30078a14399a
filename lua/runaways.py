"""Shortens the time limit of a script that keeps exceeding it.

A shard executes a whole message before it replies, or hears of a CONFIG SET. With the full limit
for each queued call, a pipeline or a pool of clients could block it for hours.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

FULL_LIMITS: Final = 2
"""A single bad call must not cut short the other calls of its script."""
DIVISOR: Final = 10


class Runaways:
    """Counts stops by script text, digest or function name.

    A shard passes `call_soon`, to forget them once it is back in its event loop. A worker keeps
    them for one EXEC.
    """

    def __init__(self, call_soon: Callable[[Callable[[], None]], object] | None = None) -> None:
        self._call_soon = call_soon
        self.stops: dict[bytes, int] = {}

    def limit_ms(self, script: bytes, full_ms: int) -> int:
        limit_ms = full_ms
        for _ in range(FULL_LIMITS, self.stops.get(script, 0) + 1):
            limit_ms //= DIVISOR
            if limit_ms <= 1:
                return 1
        return limit_ms

    def note_stop(self, script: bytes, full_ms: int, error: bytes) -> bytes:
        """Count a stop, and return its error with the limit that applied."""
        if self._call_soon is not None and not self.stops:
            self._call_soon(self.stops.clear)
        limit_ms = self.limit_ms(script, full_ms)
        self.stops[script] = self.stops.get(script, 0) + 1
        if limit_ms == full_ms:
            return error
        limits = b"(%d ms, cut to %d ms after repeated stops)" % (full_ms, limit_ms)
        return re.sub(rb"\(\d+ ms\)", limits, error)
