"""The server's one reading of free memory, and the order of remedies as it runs out.

`maxmemory` limits the keys. Other memory belongs to *holders*, such as clients, copies and scripts,
which report it through a MemoryAccount. As free memory shrinks, each level adds a remedy:

1. GIVE_BACK: return free pages, spill the replication stream, suspend optional work.
2. HOLD_BACK: apply backpressure to readers that are behind.
3. REFUSE: drop stalled holders, and make the cause of the shortage pay.
4. DROP: answer -OOM to commands that need memory, and drop the largest holder.

The cause follows from the *room*: what would be free without the clients and copies. If that is
ample, REFUSE drops the largest *slow consumer*: a subscriber, monitor or copy, which backpressure
cannot reach because others feed it. Otherwise the cache shrinks (router/control/stats/cache_limit),
large requests wait for that, and REFUSE answers -OOM only where eviction cannot help.

The reading and the reports are in shared memory, so no process waits for another.
Native code reads the level from `PRESSURE.state[0]`, which never moves after the first fork. Until
the router calls `start`, as in most tests, the level is AMPLE unless a test sets that word.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from enum import IntEnum
from typing import Final, NamedTuple

from actors.ipc.vitals import PROCESSES, Vitals, shared_words
from actors.system import container, footprint
from protocol.errors import CONTAINER_FULL, OUT_OF_MEMORY


class Level(IntEnum):
    AMPLE = 0
    GIVE_BACK = 1
    HOLD_BACK = 2
    REFUSE = 3
    DROP = 4


class Holder(IntEnum):
    CLIENTS = 0
    COPIES = 1  # the streams of replicas and continuous backups
    SNAPSHOTS = 2  # old versions of the keys that change during a save or a full sync
    SCRIPTS = 3
    INDEX_BUILDS = 4
    SLOT_MOVES = 5


class Drop(NamedTuple):
    size: int  # bytes to free
    part: int  # of the report, from which they must come: STALLED, SLOW or DROPPABLE


STEP_BYTES: Final = 2 << 20
"""A holder reports after growing by this much, and several times a second."""
THRESHOLDS: Final = (7.5, 5.0, 3.0, 1.5)
"""The free memory below which each level from GIVE_BACK on begins, in units."""
HYSTERESIS: Final = 0.5
"""A level ends when this many units more are free."""
UNIT_BYTES_MIN: Final = 3 << 20
UNIT_BYTES_MAX: Final = 32 << 20
"""A unit is the reserve, within these bounds: it must cover the growth between two readings."""
CACHE_UNIT_BYTES_MIN: Final = 5 << 20
"""A cache can make room, and must leave enough for a save to begin or a process to start."""
UNITS_OF_ROOM: Final = 10
"""Units shrink so that this many fit beside `maxmemory`. A tightly sized cache must still work."""
GROWTH_BYTES_PER_MS: Final = 1 << 20
"""The next reading is due when growth at this rate could have reached the next level."""
READING_MS_MIN: Final = 4
READING_MS_MAX: Final = 1000
READING_SHARE_MAX: Final = 0.05
"""The share of one CPU that readings may take, however many processes there are to measure."""
STALE_REPORT_MS: Final = 1500
"""A process that has stopped reporting cannot drop anything either."""
DROP_PAUSE_MS: Final = 250
"""The time for a dropped holder's memory to return, unless the shortage deepens meanwhile."""
EVICTION_MS: Final = 2000
"""How long work waits for a cache's pages. If it takes longer, they may never return."""
STALL_SECONDS: Final = 3.0
"""A socket's buffers can hide a steady reader's progress for seconds."""
URGENT_STALL_SECONDS: Final = 0.5
SUSPENSION_MS_MAX: Final = 30_000
"""A longer shortage is how the server was sized, and work must go on."""

CACHE_LIMIT_WORD: Final = 3
RESTORED_LIMIT_WORD: Final = 4
_HELD, STALLED, SLOW, DROPPABLE, _REPORTED_MS, _REPORT_FIELDS = range(6)


class _Word:
    """An integer attribute that all processes share."""

    def __init__(self, index: int) -> None:
        self._index = index

    def __get__(self, pressure: Pressure, _: object) -> int:
        return pressure.state[self._index]

    def __set__(self, pressure: Pressure, value: int) -> None:
        pressure.state[self._index] = value


class Pressure:
    """The level of memory pressure, and who holds what. Native code reads the first five words."""

    level = _Word(0)  # whose remedies apply, as of the last reading
    is_refusing = _Word(1)  # whether to answer -OOM; a neighbour does not cause that
    client_budget = _Word(2)  # the room before HOLD_BACK, for one client's output; 0: no limit
    cache_limit = _Word(CACHE_LIMIT_WORD)  # shards evict down to it, but never refuse; 0: none
    restored_limit = _Word(RESTORED_LIMIT_WORD)  # a shard undoes a cut that missed its new keys
    reserved_bytes = _Word(5)  # the cache must free them for a process that is about to start
    limit_bytes, free_bytes, unit_bytes = _Word(6), _Word(7), _Word(8)
    ignores_stated_limit = _Word(9)  # what cannot be evicted exceeds it, so no drop could help
    _own_free, _most_free, _full_keys = _Word(10), _Word(11), _Word(12)
    _stated, _maxmemory, _is_off = _Word(13), _Word(14), _Word(15)
    _peak_level, _due_ms, _ample_ms = _Word(16), _Word(17), _Word(18)
    _dropped_ms, _free_at_drop, _shrunk_ms = _Word(19), _Word(20), _Word(21)

    def __init__(self) -> None:
        self._begin(Vitals(), int, int)
        self._is_started = False

    def _begin(self, vitals: Vitals, keys: Callable[[], int], cached: Callable[[], int]) -> None:
        self.state = shared_words(sum(isinstance(one, _Word) for one in vars(Pressure).values()))
        self._reports = shared_words(PROCESSES * len(Holder) * _REPORT_FIELDS)
        self._drops, self._gaps = shared_words(len(Holder)), shared_words(PROCESSES)
        self._reclaimers = shared_words(PROCESSES)
        self._own = 0, 0  # this process's PID and number
        self._vitals, self._key_bytes, self._cached_bytes = vitals, keys, cached
        self._clock = vitals.clock

    def start(self, vitals: Vitals, keys: Callable[[], int], cached: Callable[[], int]) -> None:
        """Call this before the first fork. `cached` is the evictable part of the `keys`' bytes."""
        self._begin(vitals, keys, cached)
        self._stated, self._is_started = container.STATED.size, True

    def set_stated_limit(self, size: int) -> None:
        """Apply `memory-limit`, so that the shared figures reflect it when this returns."""
        container.STATED.size = self._stated = size
        self.read()

    def configure(self, maxmemory: int, *, is_enforced: bool) -> None:
        """Apply `maxmemory` and `memory-protection`. Without the latter, only GIVE_BACK remains."""
        if (self._maxmemory, self._is_off) != (maxmemory, not is_enforced):
            self._maxmemory, self._is_off, self._due_ms = maxmemory, not is_enforced, 0

    @property
    def is_enforced(self) -> bool:
        return not self._is_off

    @property
    def oom_error(self) -> bytes:
        """The error for a command that is refused for lack of memory, with the true cause."""
        return CONTAINER_FULL if self.is_refusing else OUT_OF_MEMORY

    @property
    def suspends_work(self) -> bool:
        """Whether optional work should wait, because a passing shortage has another cause."""
        if not self.poll() or self._clock() - self._ample_ms > SUSPENSION_MS_MAX:
            return False
        others = Holder.CLIENTS, Holder.COPIES, Holder.SNAPSHOTS, Holder.SCRIPTS
        return self._total(_HELD, *others) >= self.unit_bytes

    @property
    def seconds_to_reading(self) -> float:
        """When a process that may be growing should poll again."""
        due_ms = self._due_ms - self._clock() if self._is_started else READING_MS_MAX
        return max(due_ms, READING_MS_MIN) / 1000

    @property
    def spare_bytes(self) -> int:
        """What the cache leaves before REFUSE, within the server's own limit. May be negative.

        From HOLD_BACK on, it makes up for client memory that no drop frees, such as waiting writes.
        """
        part = DROPPABLE if self.level >= Level.HOLD_BACK else _HELD
        room = self._own_free + self._external_bytes(part) - self.reserved_bytes
        return room - self.threshold(Level.REFUSE)

    @property
    def returning_bytes(self) -> int:
        """The part of the shards' new gaps that counts as room. 0 at REFUSE: some never return."""
        gaps = sum(self._gaps[process] for process in self._vitals.running())
        return gaps // 4 if self.level < Level.REFUSE else 0

    def report_gaps(self, size: int) -> None:
        if (process := self._own_process()) is not None:
            self._gaps[process] = max(size, 0)

    @property
    def awaits_reclaim(self) -> bool:
        """Whether writes that cannot be refused should wait, because a shard may return pages.

        Beyond the limit, reclaiming has evidently not helped, and would only make them crawl.
        """
        if not (self.poll() and self.is_refusing and self._own_free > 0):
            return False
        return any(self._reclaimers[process] for process in self._vitals.running())

    def report_reclaim(self, *, is_pending: bool) -> None:
        if (process := self._own_process()) is not None:
            self._reclaimers[process] = is_pending

    @property
    def is_cache_shrinking(self) -> bool:
        """Whether the cache has just begun to make room, so that waiting for memory can help."""
        return self._clock() < self._shrunk_ms + EVICTION_MS

    def expect_eviction(self) -> None:
        """Note that room is needed now. Waiting helps if the cache is tight, or eviction lags."""
        excess = min(self._key_bytes() - self._maxmemory, self._cached_bytes())
        is_tight = self.cache_limit or (self.reserved_bytes and self._cached_bytes())
        if is_tight or (self._maxmemory and excess >= self.unit_bytes):
            self._shrunk_ms = self._clock()

    @property
    def stall_seconds(self) -> float:
        """How long a client or copy must have made no progress to count as stalled."""
        return URGENT_STALL_SECONDS if self.level == Level.DROP else STALL_SECONDS

    def threshold(self, level: int) -> int:
        """Return the free memory below which `level` begins."""
        return threshold(level, self.unit_bytes)

    def room_until(self, level: Level) -> int:
        """Return how many more bytes can be used before `level` begins. Negative beyond that."""
        if not self._is_started or (level > Level.GIVE_BACK and self._is_off):
            return container.UNLIMITED_BYTES
        self.poll()
        return self.free_bytes - self.threshold(level)

    def must_refuse(self, size: int) -> bool:
        """Whether work that cannot be stopped halfway would pass the server's own limit."""
        is_close = 2 * size > self.room_until(Level.DROP)
        return is_close and size > self._measure(self._stated)[0].own_free

    def take_peak(self) -> Level:
        """Return the highest level since the last call."""
        peak, self._peak_level = self._peak_level, self.level
        return Level(peak)

    def poll(self) -> int:
        """Take a reading if one is due, and return the level. Cheap if none is."""
        return self.read() if self._is_started and self._clock() >= self._due_ms else self.level

    def read(self) -> int:
        """Take a reading now, as after a large allocation, and return the level. O(processes)"""
        if not self._is_started:
            return self.level
        self._due_ms = self._clock() + READING_MS_MIN  # so that others do not join in
        started, stated = time.thread_time(), self._stated
        (limit, free, own_free), overflows = self._measure(stated)
        if stated != self._stated:  # the process that changed it takes a newer reading
            return self.level
        unit = self._unit(limit)
        highest = Level.GIVE_BACK if self._is_off else Level.DROP
        level = min(_level_of(free, unit, self.level), highest)
        if not level:
            self._ample_ms = self._clock()
        elif level > max(self.level, Level.GIVE_BACK):
            self.expect_eviction()
        self.free_bytes, self._own_free, self.unit_bytes = free, own_free, unit
        if (limit := min(limit, stated or limit)) != self.limit_bytes:
            self.limit_bytes, self._most_free = limit, own_free
        self.level, self._peak_level = level, max(self._peak_level, level)
        self.is_refusing = self._must_refuse_writes() or (overflows and not self._is_off)
        self.client_budget = 0 if self._is_off else max(free - self.threshold(Level.HOLD_BACK), 1)
        self._free_at_drop = max(self._free_at_drop, free)  # what it has returned
        distance = free - self.threshold(min(level + 1, Level.DROP))
        wait_ms = min(max(distance / GROWTH_BYTES_PER_MS, READING_MS_MIN), READING_MS_MAX)
        cost_ms = (time.thread_time() - started) * 1000
        self._due_ms = self._clock() + int(max(wait_ms, cost_ms / READING_SHARE_MAX))
        return level

    def _measure(self, stated: int) -> tuple[container.Reading, bool]:
        """Also return whether to refuse writes for a `memory-limit` that the reading leaves out.

        If the keys alone or the processes alone exceed that limit, it is not the real one.
        """
        container.STATED.size = stated
        reading = container.read_kernel_memory()
        used, keys = container.STATED.usage() if stated else 0, self._key_bytes()
        held = self._total(_HELD, *Holder) if used > stated else 0
        processes = min(max(used - keys - held, 0), self._process_bytes())
        protected = keys - self._cached_bytes()
        is_futile = self.ignores_stated_limit = 0 < stated < protected + processes
        if stated and not is_futile:
            return reading.within(stated, used), False
        return reading, is_futile and stated >= max(protected, processes)

    def _must_refuse_writes(self) -> bool:
        level, free, unit, keys = self.level, self._own_free, self.unit_bytes, self._key_bytes()
        self._full_keys = max(self._full_keys, keys) if level >= Level.HOLD_BACK else 0
        most = self._most_free = min(max(self._most_free, free), self.threshold(Level.REFUSE))
        level = min(level, _level_of(free, unit, level * self.is_refusing))
        if level < Level.REFUSE:
            return False
        is_dropping = self._clock() < self._dropped_ms + DROP_PAUSE_MS
        if level == Level.REFUSE and (is_dropping or self._has_external_cause(free)):
            return False
        # Eviction only adds to the writes that wait for the disk or for one of our processes.
        queues = Holder.COPIES, Holder.SNAPSHOTS
        if self._total(DROPPABLE, *queues) - self._total(SLOW, *queues) >= unit:
            return True
        # Writes can fill the gaps of deleted or evicted keys, as long as memory hardly grows.
        # That holds even at DROP, if only a lowered limit has led there.
        is_steady = free >= most - max(most // 3, STEP_BYTES // 2)
        if self._cached_bytes() >= unit:
            return level == Level.DROP and not is_steady
        return not (is_steady and keys <= self._full_keys - unit)

    def _has_external_cause(self, free: int) -> bool:
        return free + self._external_bytes(_HELD) >= self.threshold(Level.HOLD_BACK)

    def _external_bytes(self, part: int) -> int:
        copies = (self._total(one, Holder.COPIES, Holder.SNAPSHOTS) for one in (SLOW, STALLED))
        return self._total(part, Holder.CLIENTS) + max(copies)

    def _process_bytes(self) -> int:
        return footprint.process_bytes(len(self._vitals.running()) - 1)

    def _unit(self, limit: int) -> int:
        unit = min(container.reserve_of(limit), UNIT_BYTES_MAX)
        if 0 < self._maxmemory < limit:
            unit = min(unit, (limit - self._maxmemory - self._process_bytes()) // UNITS_OF_ROOM)
        is_cache = self._cached_bytes() >= CACHE_UNIT_BYTES_MIN
        return max(unit, CACHE_UNIT_BYTES_MIN if is_cache else UNIT_BYTES_MIN)

    def report(self, holder: Holder, held: int, stalled: int, slow: int, droppable: int) -> None:
        """Publish what this process's holders of one kind hold. See MemoryAccount.report."""
        if (process := self._own_process()) is not None:
            at = _offset(process, holder)
            for field, size in enumerate((held, stalled, slow, droppable, self._clock())):
                self._reports[at + field] = size

    def claim_drop(self, holder: Holder, upcoming: int = 0) -> Drop | None:
        """Return what this process must drop now, if its holders of this kind are next."""
        level, free, unit, now = self.poll(), self.free_bytes, self.unit_bytes, self._clock()
        if upcoming and unit:
            level = max(level, _level_of(free - upcoming, unit, Level.AMPLE))
        if level < Level.REFUSE or self._is_off:
            return None
        if now < self._dropped_ms + DROP_PAUSE_MS and free >= self._free_at_drop - unit // 2:
            return None
        # Whatever else has filled the memory, a victim must hold enough to help.
        least = {STALLED: unit // 2}
        if level == Level.DROP:
            least[DROPPABLE] = unit
        elif self._has_external_cause(free):
            least[SLOW] = 2 * unit
        for part, size_min in least.items():
            size, at = max(self._sizes(part, *Holder), default=(0, 0))
            if size < size_min:
                continue
            if (process := self._own_process()) is None or at != _offset(process, holder):
                return None
            self._dropped_ms, self._free_at_drop = now, free
            self._drops[holder] += 1
            goal = Level.HOLD_BACK if part == STALLED else Level.REFUSE
            return Drop(max(self.threshold(goal) - free, unit), part)
        return None

    def held_bytes(self, holder: Holder) -> int:
        """Return what the holders of one kind have reported, over all processes."""
        return self._total(_HELD, holder)

    def drops(self, holder: Holder) -> int:
        """Return how often holders of one kind were dropped."""
        return self._drops[holder]

    def _total(self, field: int, *holders: Holder) -> int:
        return sum(size for size, _ in self._sizes(field, *holders))

    def _sizes(self, field: int, *holders: Holder) -> Iterator[tuple[int, int]]:
        """Yield one field of each current report, with the report's offset."""
        reports, oldest = self._reports, self._clock() - STALE_REPORT_MS
        for process in self._vitals.running():
            for holder in holders:
                at = _offset(process, holder)
                if reports[at + field] and reports[at + _REPORTED_MS] >= oldest:
                    yield reports[at + field], at

    def _own_process(self) -> int | None:
        if (pid := os.getpid()) != self._own[0]:
            found = (number for number, one in self._vitals.running().items() if one == pid)
            if (process := next(found, None)) is None:
                return None
            self._own = pid, process
        return self._own[1]


def _offset(process: int, holder: Holder) -> int:
    return (process * len(Holder) + holder) * _REPORT_FIELDS


def threshold(level: int, unit: int) -> int:
    """Return the free memory below which `level` begins, given the size of a unit."""
    return int(THRESHOLDS[level - 1] * unit)


def _level_of(free: int, unit: int, current: int) -> int:
    return sum(
        free < (units + HYSTERESIS * (level <= current)) * unit
        for level, units in enumerate(THRESHOLDS, 1)
    )


PRESSURE: Final = Pressure()
