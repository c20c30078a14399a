"""Reaps the orphans that PID 1 inherits, as from a container's health checks or `docker exec`."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable
from typing import Final

INTERVAL_SECONDS: Final = 1.0
WNOTHREAD: Final = 0x20000000
"""Linux's __WNOTHREAD. Orphans go to the main thread, and other threads reap their own children."""


async def reap_orphans(is_awaited: Callable[[int], bool]) -> None:
    """Reap exited children until cancelled, except those whose exit status someone will ask for."""
    while os.getpid() == 1:
        _reap(is_awaited)
        await asyncio.sleep(INTERVAL_SECONDS)


def _reap(is_awaited: Callable[[int], bool]) -> None:
    peek = os.WEXITED | os.WNOHANG | os.WNOWAIT | WNOTHREAD
    with contextlib.suppress(ChildProcessError):  # there are no children
        while (child := os.waitid(os.P_ALL, 0, peek)) and not is_awaited(child.si_pid):
            os.waitpid(child.si_pid, 0)
