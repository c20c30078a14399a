"""Batches the invalidations that CLIENT TRACKING REDIRECT sends to other processes.

The first one of a loop iteration leaves at once. The rest follow in one control message per
target process; see router/control/clients/redirections.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

BATCH_BYTES_MAX: Final = 256 << 10
ENTRY_BYTES: Final = 32  # in addition to the payload


class RedirectBatches:
    """`notify` sends a message to the router."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, notify: Callable[[dict[str, Any]], None]
    ) -> None:
        self.loop = loop
        self.notify = notify
        self.entries: dict[tuple[str, int], list[tuple[int, int, bytes]]] = {}  # by process
        self.size = 0
        self.is_batching = False

    def add(self, process: tuple[str, int], target: int, origin: int, payload: bytes) -> bool:
        """Queue an invalidation. Always True: the router reports later if the target has gone."""
        if self.size + len(payload) > BATCH_BYTES_MAX:
            self.flush()
        self.entries.setdefault(process, []).append((target, origin, payload))
        self.size += len(payload) + ENTRY_BYTES
        if not self.is_batching:
            self.is_batching = True
            self.loop.call_soon(self._end_batching)
            self.flush()
        return True

    def _end_batching(self) -> None:
        self.is_batching = False
        self.flush()

    def flush(self) -> None:
        batches, self.entries, self.size = self.entries, {}, 0
        for process, entries in batches.items():
            self.notify({"op": "redirect", "process": process, "entries": entries})
