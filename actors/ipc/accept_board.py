"""Lets workers tell each other, through shared memory, whether they accept connections.

sessions/net/balancer.py describes the protocol. Each value is one aligned 64-bit word. There are no
locks, because a stale read costs only a needless wake-up or a short delay.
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
    """Shared memory that shows which workers are accepting connections.

    A worker can leave a pending connection to a less busy worker. It then wakes that worker and
    records a deadline here. A worker that misses its deadline is passed over until it responds.
    Create the board before forking the processes that share it.
    """

    def __init__(self) -> None:
        words = memoryview(mmap.mmap(-1, 2 * 8 * ROOM_FOR_WORKERS)).cast("q")
        self.states = words[:ROOM_FOR_WORKERS]
        # For each worker that has been woken to accept connections, the time (monotonic ns) at
        # which the others stop waiting for it. The worker responds by resetting its entry to 0.
        self.deadlines = words[ROOM_FOR_WORKERS:]

    def expect(self, workers: int) -> None:
        """Mark the first `workers` workers as STARTING.

        Running workers then leave some pending connections in the accept queue for the starting
        ones.
        """
        for index in range(workers):
            self.states[index], self.deadlines[index] = STARTING, 0
