"""Watches for a child process's exit from the event loop, and reaps the process.

`multiprocessing` is unsuitable, because its `join` blocks. Its finalizers also run in children that
are forked later, where they close descriptors that have been reused.
"""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Callable
from typing import ClassVar, Final

EXIT_SPIN_SECONDS: Final = 0.01
"""How long to block the event loop, polling for the exit status, once the sentinel pipe has closed.

The status normally follows within microseconds. Blocking lets the router handle the exit before its
side effects, such as broken connections.
"""
SPIN_STEP_SECONDS: Final = 0.0001
POLL_SECONDS: Final = 0.01


class ChildProcess:
    """A handle on a child process, which detects its exit and reaps it.

    `sentinel` is the read end of a pipe that reaches EOF when the child exits. This object then
    closes it and reaps the child, even if the caller has dropped the handle.
    """

    unreaped: ClassVar[set[int]] = set()  # the pids of all handles

    def __init__(self, pid: int, sentinel: int) -> None:
        self.pid = pid
        self.unreaped.add(pid)
        self.exitcode: int | None = None  # -N if killed by signal N
        self.on_exit: Callable[[], None] | None = None
        self._exited = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(sentinel, self._exiting, sentinel)

    def kill(self) -> None:
        if self.exitcode is None:  # the pid cannot be reused before it is reaped
            os.kill(self.pid, signal.SIGKILL)

    async def wait(self, timeout_seconds: float) -> int | None:
        """Wait for the process to exit. Return its exit code, or None on a timeout."""
        try:
            async with asyncio.timeout(timeout_seconds):
                await self._exited.wait()
        except TimeoutError:
            return None
        return self.exitcode

    def _exiting(self, sentinel: int) -> None:
        self._loop.remove_reader(sentinel)
        os.close(sentinel)
        self._reap(spin_until=time.monotonic() + EXIT_SPIN_SECONDS)

    def _reap(self, spin_until: float = 0.0) -> None:
        while not (reaped := os.waitpid(self.pid, os.WNOHANG))[0]:
            if time.monotonic() >= spin_until:
                self._loop.call_later(POLL_SECONDS, self._reap)
                return
            time.sleep(SPIN_STEP_SECONDS)
        self.unreaped.remove(self.pid)
        self.exitcode = os.waitstatus_to_exitcode(reaped[1])
        self._exited.set()
        if self.on_exit is not None:
            self.on_exit()
