"""Measure the real memory of a server: the summed PSS of all its processes.

    with MemoryPeak(server.pid) as memory:
        run_the_workload()
        assert memory.peak_bytes() < limit

It works for shardis and for redis-server, whose forked children count too.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from pathlib import Path
from types import TracebackType

from tests.support import processes

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
SAMPLE_SECONDS = 0.005
REFRESH_SECONDS = 0.25
"""How long the list of processes, and the share of their pages that they have in common, hold."""
RESOLUTION_BYTES = 1 << 20


def pss_bytes(pid: int) -> int:
    """Return the summed PSS of a process and its descendants. O(resident pages)"""
    return processes.memory_bytes(processes.tree(pid), "Pss")


def _rss_bytes(pids: list[int]) -> int:
    pages = 0
    for pid in pids:
        with contextlib.suppress(OSError):
            pages += int(Path(f"/proc/{pid}/statm").read_bytes().split()[1])
    return pages * PAGE_BYTES


class MemoryPeak:
    """Samples in a thread for the duration of a `with` block.

    Reading the PSS walks the page tables, so the thread polls the RSS, and reads the PSS when that
    suggests a new peak. Every reported value is a real reading of the PSS.
    """

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._pids: list[int] = []
        self._peak = 0
        self._rss_excess = 0
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> MemoryPeak:
        self.current_bytes()
        self._thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._stop.set()
        self._thread.join()

    def current_bytes(self) -> int:
        """Return the summed PSS now."""
        self._pids = processes.tree(self._pid)
        return self._measure()

    def peak_bytes(self) -> int:
        """Return the highest summed PSS since the start, or since `reset`."""
        if not self._stop.is_set():
            self.current_bytes()
        return self._peak

    def reset(self) -> int:
        """Start a new peak, and return the summed PSS now."""
        with self._lock:
            self._peak = 0
        return self.current_bytes()

    def _measure(self) -> int:
        with self._lock:
            pids = self._pids
            rss = _rss_bytes(pids)
            pss = processes.memory_bytes(pids, "Pss")
            # The smaller RSS errs towards another reading, not towards a missed peak.
            self._rss_excess = min(rss, _rss_bytes(pids)) - pss
            self._peak = max(self._peak, pss)
            return pss

    def _run(self) -> None:
        refreshed = time.monotonic()
        while not self._stop.wait(SAMPLE_SECONDS):
            if time.monotonic() - refreshed > REFRESH_SECONDS:
                self.current_bytes()
                refreshed = time.monotonic()
            elif _rss_bytes(self._pids) - self._rss_excess > self._peak + RESOLUTION_BYTES:
                self._measure()
