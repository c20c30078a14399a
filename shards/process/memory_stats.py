"""Collects a shard's memory statistics for INFO and MEMORY STATS.

Frequent polling must not delay clients, however large the dataset. Two measurements are too slow to
repeat for each report:

- Asking malloc for its statistics visits every free chunk. So it is asked only while the shard is
  empty, and reports add the keyspace's own `used_memory` counter to that baseline.
- Measuring the hash tables visits one table per slot. The result is cached for long enough that
  this takes at most about 2% of the shard's time.
"""

from __future__ import annotations

import os
import time
from typing import Final, NamedTuple

from actors.system.process_stats import resident_bytes
from shards.execution.batch.executor import Executor
from shards.keyspace.keyspace import Keyspace
from shards.memory.heap import allocator_figures

REST: Final = 50
"""A measurement of the key tables stays cached for this multiple of the time that it took."""


class Index(NamedTuple):
    """The memory overhead of one database's key lookup tables, or of its expiry tables."""

    total_bytes: int
    table_bytes: int  # the part of the total that is in hash tables
    rehashing_bytes: int  # the size of the old tables that are still being rehashed
    rehashing_tables: int  # the number of those tables


class MemoryStats:
    """Computes a shard's memory statistics.

    Create it before loading any keys, because it measures the empty shard as a baseline.
    """

    def __init__(self, keyspace: Keyspace, databases: int) -> None:
        self._keyspace = keyspace
        self._databases = databases
        self._indexes: list[tuple[Index, Index]] = []
        self._indexes_until = 0.0  # when the cached measurement expires
        self._measured_at = -1  # the used memory at that measurement
        self.startup = keyspace.used_memory
        self.record_baseline()

    def record_baseline(self) -> None:
        """Measure the memory use without keys, mostly the interpreter's, as a baseline."""
        figures = allocator_figures()
        self._allocated = figures["in_use"] + figures["mapped"] - self._keyspace.used_memory
        self._others = resident_bytes(os.getpid()) - figures["arena"] - figures["mapped"]

    def indexes(self) -> list[tuple[Index, Index]]:
        """Return the memory stats of each database's hash tables, as (key tables, expiry tables).

        `Index` is a tuple of these stats, not a search index. A recent result may be reused.
        """
        started = time.monotonic()
        # A table cannot come, go or be resized without a change in the memory.
        if started >= self._indexes_until and self._measured_at != self._keyspace.used_memory:
            self._measured_at = self._keyspace.used_memory
            measure = self._keyspace.index_figures
            self._indexes = [
                (Index(*measure(number)), Index(*measure(number, expiring=True)))
                for number in range(self._databases)
            ]
            ended = time.monotonic()
            self._indexes_until = ended + (ended - started) * REST
        return self._indexes

    def statistics(self, resident: int) -> dict[str, int]:
        """Return the memory fields of ShardStats, given this process's RSS in `resident`."""
        allocated = self._allocated + self._keyspace.used_memory
        indexes = [index for pair in self.indexes() for index in pair]
        return {
            "startup_memory": self.startup,
            "allocator_allocated": allocated,
            "allocator_active": max(allocated, resident - self._others),
            "overhead_memory": self._keyspace.fixed_bytes + sum(one.total_bytes for one in indexes),
            "table_bytes": sum(one.table_bytes for one in indexes),
            "rehashing_bytes": sum(one.rehashing_bytes for one in indexes),
            "rehashing_tables": sum(one.rehashing_tables for one in indexes),
        }


def used_memory(executor: Executor) -> int:
    """Return the shard's part of INFO's used_memory: keys, search indexes and tracking table."""
    runner = executor.runner
    tracked = int(executor.tracking.figures[-1])
    return runner.keyspace.used_memory + runner.memory_limit.search_bytes + tracked
