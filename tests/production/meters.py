"""Measure peak memory, and each process's growth from one round of the soak test to the next."""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import threading
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from tests.support import processes
from tests.support.servers import Server

MIB = 1 << 20
SAMPLE_SECONDS = 0.1
SHARING_SECONDS = 5.0
GROWTH_ROUNDS = 3
GROWTH_BYTES_MIN = MIB
GROWTH_SHARE_MIN = 0.005


def memory_bytes(pid: int) -> int:
    """Return a process's resident anonymous memory in bytes, or 0 if it has exited.

    Mapped files are not counted, because the kernel can drop their pages at any time.
    """
    with contextlib.suppress(OSError):
        if found := re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text()):
            return int(found[1]) * 1024
    return 0


def overcounted_bytes(pid: int) -> int:
    """Return the part of `memory_bytes` that is the share of other, forked processes. O(pages)"""
    with contextlib.suppress(OSError):
        sizes = dict(re.findall(r"(\w+): +(\d+) kB", Path(f"/proc/{pid}/smaps_rollup").read_text()))
        if "Pss_Anon" in sizes:
            return (int(sizes["Anonymous"]) - int(sizes["Pss_Anon"])) * 1024
    return 0


class PeakMemory(contextlib.ExitStack):
    """Tracks the peak total memory of a server's processes, by sampling in a thread."""

    def __init__(self, server: Server) -> None:
        super().__init__()
        self._server, self._peak, self._over = server, 0, threading.Event()
        self._pids: list[int] = []
        self._overcounted, self._counted_at = 0, 0.0
        thread = threading.Thread(target=self._run)
        thread.start()
        self.callback(thread.join)
        self.callback(self._over.set)

    def _run(self) -> None:
        while not self._over.wait(SAMPLE_SECONDS):
            self._sample()

    def _sample(self) -> None:
        pids, now = self._server.pids(), time.monotonic()
        if pids != self._pids or now - self._counted_at > SHARING_SECONDS:
            self._overcounted = sum(map(overcounted_bytes, pids))
            self._pids, self._counted_at = pids, now
        total = sum(map(memory_bytes, pids)) - self._overcounted
        self._peak = max(self._peak, total)

    def take(self) -> int:
        """Return the peak since the last call, in bytes."""
        self._sample()
        peak, self._peak = self._peak, 0
        return peak


def grows_steadily(samples: Sequence[int], step: float) -> bool:
    """Return whether each of the last `GROWTH_ROUNDS` samples grew by at least `step`."""
    gains = [after - before for before, after in itertools.pairwise(samples)]
    return len(gains) >= GROWTH_ROUNDS and min(gains[-GROWTH_ROUNDS:]) >= step


class Growth:
    def __init__(self) -> None:
        self._memory: dict[str, list[int]] = defaultdict(list)
        self._descriptors: dict[str, list[int]] = defaultdict(list)

    def sample(self, pids: list[int]) -> None:
        for process in filter(None, map(processes.process, pids)):
            name = f"{process.name} ({process.pid})"
            with contextlib.suppress(FileNotFoundError):
                descriptors = len(os.listdir(f"/proc/{process.pid}/fd"))
                self._descriptors[name].append(descriptors)
                self._memory[name].append(memory_bytes(process.pid))

    def leaks(self) -> list[str]:
        return [
            f"{what} of {name}"
            for name, memory in self._memory.items()
            for what, samples, step in (
                ("memory", memory, max(GROWTH_BYTES_MIN, GROWTH_SHARE_MIN * memory[0])),
                ("descriptors", self._descriptors[name], 1),
            )
            if grows_steadily(samples, step)
        ]

    def __str__(self) -> str:
        def series(samples: Sequence[float], spec: str) -> str:
            gains = (f"{after - before:+{spec}}" for before, after in itertools.pairwise(samples))
            return " ".join([format(samples[0], spec), *gains])

        return "\n".join(
            f"{name:26} MiB {series([size / MIB for size in memory], '.1f'):36} "
            f"descriptors {series(self._descriptors[name], 'd')}"
            for name, memory in sorted(self._memory.items())
        )
