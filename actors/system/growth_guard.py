"""Tells when to give up a buffer that keeps growing, before it exhausts the server's memory."""

from __future__ import annotations

from typing import Final

from actors.system import container
from actors.system.footprint import SAVE_BYTES

STEP_BYTES: Final = 4 << 20
"""The growth between two readings of the free memory."""
MARGIN_BYTES: Final = 32 << 20
"""What this buffer and others may take until the next readings. A small server keeps less free."""


class GrowthGuard:
    """Watches one buffer. Up to SAVE_BYTES it is always allowed, so a full server can sync."""

    def __init__(self) -> None:
        self._read_at = SAVE_BYTES
        self._was_short = False

    def is_exceeded(self, size: int) -> bool:
        """Return whether the buffer has grown to `size` bytes although memory was already short.

        A single large value is no reason to give up, because its memory is already taken.
        """
        if size < self._read_at:
            if size < self._read_at - 2 * STEP_BYTES:  # it is draining
                self._read_at, self._was_short = max(size + STEP_BYTES, SAVE_BYTES), False
            return False
        self._read_at = size + STEP_BYTES
        margin = min(MARGIN_BYTES, container.reserved_memory())
        was_short, self._was_short = self._was_short, container.spare_memory() < margin
        return was_short and self._was_short
