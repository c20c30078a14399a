"""Tracks each process's activity in shared memory, to tell a stuck process from a busy one.

1. Each process regularly records a heartbeat from its event loop.
2. A long command or an overloaded machine can delay the heartbeat. So when one is overdue, the
   checking process asks the kernel. The late process still counts as active if it is running, is
   waiting for a CPU, or has used CPU time since the last check.
3. A hung disk overrides both signs of life. A process counts as inactive while its event loop or
   any of its requests waits for the disk, and no disk call completes. A disk that is merely slow
   still completes calls.

Times are CLOCK_MONOTONIC milliseconds.
"""

from __future__ import annotations

import mmap
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from actors.ipc.page import ROOM_FOR_SHARDS, ROOM_FOR_WORKERS
from actors.system.activity import Activity, activity_of

BEAT_MS: Final = 250
OVERDUE_MS: Final = BEAT_MS * 3 // 2
SUSPENDED_MS: Final = 1000
"""If no process runs for longer than this, the whole server is taken to have been suspended."""

FIRST_SHARD: Final = ROOM_FOR_WORKERS
"""Shard 0's process number. The order is: workers, the replicator, shards, the router."""
REPLICATOR: Final = FIRST_SHARD - 1
ROUTER: Final = FIRST_SHARD + ROOM_FOR_SHARDS
PROCESSES: Final = ROUTER + 1

DISK_COMPLETED, DISK_IN_FLIGHT, DISK_BLOCKS_LOOP, DISK_FIELDS = range(4)


def monotonic_ms() -> int:
    return time.monotonic_ns() // 1_000_000


def shared_words(count: int) -> memoryview:
    """Return `count` zeroed 64-bit integers that are shared with every process forked later."""
    return memoryview(mmap.mmap(-1, 8 * count)).cast("q")


def name_of(process: int) -> str:
    if process >= FIRST_SHARD:
        return "router" if process == ROUTER else f"shard {process - FIRST_SHARD}"
    return "replicator" if process == REPLICATOR else f"worker {process}"


class Vitals:
    """Tracks in shared memory when each process last sent a heartbeat and was last active.

    A busy process can be active (running or ready to run) without sending heartbeats. Create this
    object before the first fork.
    """

    def __init__(
        self,
        clock: Callable[[], int] = monotonic_ms,
        sample: Callable[[int], Activity] = activity_of,
    ) -> None:
        self.clock = clock
        self._sample = sample
        self._running: tuple[bytes, dict[int, int]] = b"", {}
        # There are no locks, because a process could be stopped while it holds one. Each field is
        # one aligned word. If a race leaves an outdated value, the next check corrects it.
        self._ran_at = shared_words(1)  # when any process last called `beat` or `observe`
        self._pid = shared_words(PROCESSES)
        self._beat_at = shared_words(PROCESSES)
        self._active_at = shared_words(PROCESSES)
        self._cpu_ns = shared_words(PROCESSES)
        self._disk = shared_words(PROCESSES * DISK_FIELDS)
        self._completed_seen = shared_words(PROCESSES)
        self._needs_disk = shared_words(PROCESSES)

    def disk_of(self, process: int) -> memoryview:
        """Return a process's disk I/O counters, indexed by DISK_COMPLETED, DISK_IN_FLIGHT, etc.

        `process` is an index, such as ROUTER or FIRST_SHARD + 2, and not a PID. Each process
        updates only its own counters.
        """
        return self._disk[process * DISK_FIELDS : (process + 1) * DISK_FIELDS]

    def started(self, process: int, pid: int) -> None:
        self._pid[process] = pid
        self.beat(process)

    def exited(self, process: int) -> None:
        disk = self.disk_of(process)
        self._pid[process] = disk[DISK_IN_FLIGHT] = disk[DISK_BLOCKS_LOOP] = 0

    def shard_pids(self, shards: int) -> list[int]:
        """Return the PIDs of the first `shards` shards, with 0 for one that is down."""
        return self._pid[FIRST_SHARD : FIRST_SHARD + shards].tolist()

    def running(self) -> Mapping[int, int]:
        """Return the PID of each running process, by its number."""
        if (raw := self._pid.tobytes()) != self._running[0]:
            pids = enumerate(memoryview(raw).cast("q"))
            self._running = raw, {process: pid for process, pid in pids if pid}
        return self._running[1]

    def is_running(self, process: int) -> bool:
        return self._pid[process] != 0

    def beat(self, process: int, *, needs_disk: bool = False) -> None:
        """Record a heartbeat of `process`.

        `process` is not a PID, but an index in this order: workers, the replicator, shards (from
        FIRST_SHARD), the router. `needs_disk` means that requests are waiting for the process's
        disk I/O to complete.
        """
        now = self._beat_at[process] = self._now()
        self._needs_disk[process] = needs_disk
        if not self._is_stalled(process):
            self._active_at[process] = now

    def waits_for_disk(self, process: int) -> bool:
        disk = self.disk_of(process)
        return bool(disk[DISK_IN_FLIGHT] and (disk[DISK_BLOCKS_LOOP] or self._needs_disk[process]))

    def _is_stalled(self, process: int) -> bool:
        before = self._completed_seen[process]
        completed = self._completed_seen[process] = self.disk_of(process)[DISK_COMPLETED]
        return completed == before and self.waits_for_disk(process)

    def observe(self, processes: Iterable[int]) -> None:
        """Check whether processes with an overdue heartbeat are merely busy. O(processes)

        A process is recorded as active if it is runnable or has used CPU since the last check,
        unless it is stalled on disk I/O.
        """
        now = self._now()
        for process in processes:
            if now - self._beat_at[process] > OVERDUE_MS and (pid := self._pid[process]):
                state, cpu_ns = self._sample(pid)
                has_run = state == "waiting" and cpu_ns != self._cpu_ns[process]
                self._cpu_ns[process] = cpu_ns
                if (has_run or state == "runnable") and not self._is_stalled(process):
                    self._active_at[process] = self.clock()

    def silent_ms(self, process: int) -> int:
        """Return the time since the process's last heartbeat."""
        return self.clock() - self._beat_at[process]

    def inactive_ms(self, process: int) -> int:
        """Return the time since the process last showed activity, such as a heartbeat or CPU use.

        Call `observe` first, to sample its CPU use. Time during which the whole server was
        suspended does not count.
        """
        return self._ran_at[0] - self._active_at[process]

    def _now(self) -> int:
        last, now = self._ran_at[0], self.clock()
        # If no process ran at all, as on a suspended machine, the gap is not inactivity.
        if last and now - last > SUSPENDED_MS:
            for process, active_at in enumerate(self._active_at):
                if 0 < active_at <= last:
                    self._active_at[process] = active_at + now - last
        self._ran_at[0] = now
        return now
