"""Shared memory in which workers tell each other whether they accept connections.

sessions/net/balancer.py has the protocol. Each value is one aligned 64-bit word. A stale read
costs a needless wake-up or a short delay, so there are no locks.
"""

from __future__ import annotations

import mmap
from typing import Final

from actors.ipc.page import ROOM_FOR_WORKERS

CLOSED: Final = 0
"""The worker does not exist, is draining, or has run out of descriptors."""
STARTING: Final = 1
OPEN: Final = 2


class AcceptBoard:
    """Each worker's state and wake-up deadline, shared with every process forked later."""

    def __init__(self) -> None:
        words = memoryview(mmap.mmap(-1, 2 * 8 * ROOM_FOR_WORKERS)).cast("q")
        self.states = words[:ROOM_FOR_WORKERS]
        # When others stop waiting for a worker that they woke, in monotonic ns. The worker
        # answers by resetting it to 0.
        self.deadlines = words[ROOM_FOR_WORKERS:]

    def expect(self, workers: int) -> None:
        """Mark the first `workers` workers as STARTING.

        That reserves them a share of the waiting connections.
        """
        for index in range(workers):
            self.states[index], self.deadlines[index] = STARTING, 0
