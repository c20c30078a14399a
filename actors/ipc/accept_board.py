"""Holds the shared memory that workers use to spread new connections among themselves.

sessions/net/balancer.py describes how they use it.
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
    """A table in shared memory that shows which workers are accepting connections.

    Create it before forking the processes that share it.
    """

    def __init__(self) -> None:
        # These aligned 64-bit words need no locks: a stale read costs only a needless wake-up or a
        # short delay.
        words = memoryview(mmap.mmap(-1, 2 * 8 * ROOM_FOR_WORKERS)).cast("q")
        self.states = words[:ROOM_FOR_WORKERS]
        # A worker that leaves a connection to a less busy one wakes it, and sets its deadline here
        # (monotonic ns). After the deadline, it is passed over until it resets the entry to 0.
        self.deadlines = words[ROOM_FOR_WORKERS:]

    def expect(self, workers: int) -> None:
        """Mark the first `workers` workers as STARTING.

        Running workers then leave some pending connections in the accept queue for the starting
        ones.
        """
        for index in range(workers):
            self.states[index], self.deadlines[index] = STARTING, 0
