"""What a shard says of its memory in INFO and MEMORY STATS: `MemoryFigures`.

Whoever asks often must not hold up clients, however much memory there is. So malloc is asked only
before the first key, as it looks at each free chunk; from then on what has been added counts. And
the indexes, of which there is one for each slot, are measured again only when that has taken less
than a fiftieth of the time since.
"""

from __future__ import annotations

import os
import time
from typing import Final, NamedTuple

from actors.system.figures import resident_bytes
from shards.execution.batch.executor import Executor
from shards.keyspace.keyspace import Keyspace
from shards.memory.heap import allocator_figures

REST: Final = 50
"""After the indexes were measured, for so many times as long they are not measured again."""


class Index(NamedTuple):
    """The result of `Keyspace.index_figures`."""

    total_bytes: int
    table_bytes: int
    rehashing_bytes: int
    rehashing_tables: int


class MemoryFigures:
    """Made before the first key."""

    def __init__(self, keyspace: Keyspace, databases: int) -> None:
        self._keyspace = keyspace
        self._databases = databases
        self._indexes: list[tuple[Index, Index]] = []
        self._indexes_until = 0.0  # they are good enough
        self.startup = keyspace.used_memory
        self.note_start()

    def note_start(self) -> None:
        """From here on memory is taken for keys: what there is now is the interpreter's, mostly."""
        figures = allocator_figures()
        self._allocated = figures["in_use"] + figures["mapped"] - self._keyspace.used_memory
        self._others = resident_bytes(os.getpid()) - figures["arena"] - figures["mapped"]

    def indexes(self) -> list[tuple[Index, Index]]:
        """For each database, the index of its keys and that of its keys with a TTL."""
        started = time.monotonic()
        if started >= self._indexes_until:
            measure = self._keyspace.index_figures
            self._indexes = [
                (Index(*measure(number)), Index(*measure(number, expiring=True)))
                for number in range(self._databases)
            ]
            ended = time.monotonic()
            self._indexes_until = ended + (ended - started) * REST
        return self._indexes

    def statistics(self, resident: int) -> dict[str, int]:
        """For router.stats.ShardStats. `resident` bytes of this process are in memory."""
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
    """The shard's share of INFO's used_memory: its keys, search indexes and tracking table."""
    runner = executor.runner
    tracked = int(executor.tracking.figures[-1])
    return runner.keyspace.used_memory + runner.memory_limit.search_bytes + tracked
