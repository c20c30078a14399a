"""Answers the router's questions about what a shard holds, from which it plans slot moves."""

from __future__ import annotations

import asyncio
import time
from array import array
from collections.abc import Awaitable, Iterator
from functools import partial
from typing import Final

from actors.ipc.messages import MeasureSlots, ShardMemory
from protocol.slots import SLOTS
from shards.execution.call.runner import Runner
from shards.lane.pace import Pace
from shards.migration.compaction import Compactor
from shards.migration.pinning import PinnedPages
from shards.migration.sizing import add_key_counts, measure_slot

STEP_SECONDS: Final = 0.001
"""The shortest time slice for copying or deleting keys."""
MEASURE_SHARE: Final = 1 / 3
"""The share of a busy shard's time for measuring slots, which a command may be waiting for."""
DATABASES_AT_ONCE: Final = 16
"""The keys of this many databases are counted in one step."""
DATABASE_BYTES: Final = 12 * SLOTS
"""A table pointer and a counter per slot. A database has as much again for its TTLs."""
PURGE_SECONDS_MAX: Final = 10.0
"""How long to wait for the search indexes to drop the documents that have left."""


async def measure_slots(runner: Runner, message: MeasureSlots) -> list[list[int]]:
    """Return a SlotSize's fields for each leading slot, until the total exceeds "bytes".

    An empty slot has no fields, and one that exceeds "largest" is measured only that far. O(keys in
    those slots)
    """
    found: list[list[int]] = []
    steps = _measure(runner, message, found)
    await Pace(MEASURE_SHARE).finish(lambda: next(steps, False))
    return found


def _measure(runner: Runner, message: MeasureSlots, found: list[list[int]]) -> Iterator[bool]:
    left = message["bytes"]
    for slot in message["slots"]:
        yield True
        if not runner.keyspace.slot_databases(slot):
            found.append([])
            continue
        size = documents = element = whole = pinned = saved = 0
        for step in measure_slot(runner.keyspace, slot, message["streams"], message["pieces"]):
            size, documents, pinned = size + step[0], documents + step[1], pinned + step[4]
            element, whole = max(element, step[2]), max(whole, step[3])
            saved += step[5]
            if size + saved > message["largest"]:
                break
            yield True
        found.append([size, documents, element, whole, pinned, saved])
        left -= size + saved
        if left < 0:
            break


async def pinned_bytes(runner: Runner, slots: list[int]) -> list[int]:
    """Return the memory that each slot's collections pin beyond the earlier slots'. O(elements)"""
    pages, added = PinnedPages(runner.keyspace), []

    def count() -> Iterator[bool]:
        for slot in slots:
            before = pages.size
            yield from pages.add_slot(slot)
            added.append(pages.size - before)

    await Pace(MEASURE_SHARE).finish(partial(next, count(), False))
    return added


def count_keys(
    runner: Runner, kept: bytes | None, database: int | None, slots: list[int] | None
) -> bytes | Awaitable[bytes]:
    """Return the key count of each of `slots`, as packed 32-bit integers. O(slots x databases)

    None for `slots` means all slots, and None for `database` sums over all databases. Slots that
    are 0 in the mask `kept` count as empty. With many databases, return an awaitable.
    """
    keyspace, counts = runner.keyspace, array("I", bytes(4 * SLOTS))
    numbers = range(runner.context.databases) if database is None else (database,)
    pending = [number for number in numbers if keyspace.size(number)]

    def step() -> bool:
        for number in pending[-DATABASES_AT_ONCE:]:
            add_key_counts(keyspace, number, counts)
        del pending[-DATABASES_AT_ONCE:]
        return bool(pending)

    def result() -> bytes:
        wanted = range(SLOTS) if slots is None else slots
        return array("I", [counts[s] if kept is None or kept[s] else 0 for s in wanted]).tobytes()

    async def finish() -> bytes:
        await Pace(MEASURE_SHARE).finish(step)
        return result()

    return finish() if step() else result()


async def memory_of(runner: Runner, compactor: Compactor | None) -> ShardMemory:
    """Report the shard's memory, once its search indexes have dropped the keys that have left."""
    search, limit = runner.context.search, runner.memory_limit
    until = time.monotonic() + PURGE_SECONDS_MAX
    while search and any(index.foreign for index in search.indexes.values()):
        if time.monotonic() > until:
            break
        await asyncio.sleep(STEP_SECONDS)
    keyspace = runner.keyspace
    arrays = [
        2 * number + kind
        for kind, size in enumerate((keyspace.size, keyspace.expiring_size))
        for number in range(runner.context.databases)
        if size(number)
    ]
    return {
        "databases": len(arrays) * DATABASE_BYTES,
        "arrays": arrays,
        "slack": compactor.slack() if compactor else 0,
        "indexes": limit.search_bytes,
        "maximum": limit.maximum,
        "room": limit.room(),
    }
