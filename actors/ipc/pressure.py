"""The server's one reading of free memory, and the order of remedies as it runs out.

`maxmemory` limits the keys. Everything else is held by *holders*: clients, copies, snapshots,
scripts and index builds. As free memory shrinks, the level rises, and each adds a remedy:

1. GIVE_BACK: return free pages, spill the replication stream, suspend optional work.
2. HOLD_BACK: produce nothing for a reader that is behind, until it has read.
3. REFUSE: answer -OOM to commands that need memory, and drop holders that are stalled.
4. DROP: also drop the largest holder that still makes progress.

One reader must not fill all the room, or the next holder to grow would have it dropped. So before
HOLD_BACK, a client's unread output may be only as large as the room that is left before GIVE_BACK.

The reading and the holders' reports are in shared memory, so no process waits for another. A holder
runs this every REPORT_SECONDS while it holds anything, and after each STEP_BYTES of growth:

    PRESSURE.report(Holder.CLIENTS, held, stalled)      # also takes a reading if one is due
    if drop := PRESSURE.claim_drop(Holder.CLIENTS):
        ...  # free about drop.size bytes, largest first; only stalled ones if drop.is_stalled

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


class Drop(NamedTuple):
    size: int  # bytes to free
    is_stalled: bool  # whether only what makes no progress may go


STEP_BYTES: Final = 2 << 20
REPORT_SECONDS: Final = 0.25
THRESHOLDS: Final = (7.5, 5.0, 3.0, 1.5)
"""The free memory below which each level from GIVE_BACK on begins, in units."""
HYSTERESIS: Final = 0.5
"""A level ends when this many units more are free."""
REUSE_THRESHOLD: Final = 2.0
"""Refusal begins only here once the keys have shrunk, because new ones may fit in their gaps."""
UNIT_BYTES_MIN: Final = 3 << 20
UNIT_BYTES_MAX: Final = 32 << 20
"""A unit is the reserve, within these bounds: it must cover the growth between two readings."""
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
STALL_SECONDS: Final = 3.0
"""A socket's buffers can hide a steady reader's progress for seconds."""
URGENT_STALL_SECONDS: Final = 0.5
SUSPENSION_MS_MAX: Final = 30_000
"""A longer shortage is how the server was sized, and work must go on."""
ABOVE_LIMIT_MS: Final = 1000
"""After so long above `memory-limit`, not counting its holders, a server is taken to run there."""

(
    _LEVEL,
    _REFUSING,
    _UNREAD_MAX,
    _READ_LEVEL,
    _PEAK_LEVEL,
    _FREE,
    _LIMIT,
    _UNIT,
    _DUE_MS,
    _MAXMEMORY,
    _IS_OFF,
    _KEYS_EXCEED,
    _DROPPED_MS,
    _FREE_AT_DROP,
    _AMPLE_MS,
    _MAY_DROP,
    _STATED,
    _RUNS_ABOVE,
    _CONFIRMED_MS,
    _BINDING_FREE,
    _DROP_LEVEL,
    _FULL_KEYS,
    _FIELDS,
) = range(23)
_HELD, _STALLED, _DROPPABLE, _REPORTED_MS, _REPORT_FIELDS = range(5)


class Pressure:
    """The level of memory pressure, and who holds what."""

    def __init__(self) -> None:
        self._allocate()
        self._vitals = Vitals()
        self._key_bytes: Callable[[], int] = int
        self._is_started = False

    def _allocate(self) -> None:
        self.state = shared_words(_FIELDS)
        """Begins with `level`, `is_refusing` and `unread_bytes_max`."""
        self._reports = shared_words(PROCESSES * len(Holder) * _REPORT_FIELDS)
        self._drops = shared_words(len(Holder))
        self._own = 0, 0  # this process's PID and number

    def start(self, vitals: Vitals, key_bytes: Callable[[], int]) -> None:
        """Begin to take readings for a new server. Call it before the first fork."""
        self._allocate()
        self._vitals, self._key_bytes, self._is_started = vitals, key_bytes, True
        self.state[_STATED], self.state[_CONFIRMED_MS] = container.STATED.size, vitals.clock()

    def set_stated_limit(self, size: int) -> None:
        """Apply `memory-limit`: here at once, and in other processes at their next reading."""
        container.STATED.size = self.state[_STATED] = size
        self.state[_DUE_MS] = 0

    def configure(self, maxmemory: int, *, is_enforced: bool) -> None:
        """Apply `maxmemory` and `memory-protection`. Without the latter, only GIVE_BACK remains."""
        state = self.state
        if (state[_MAXMEMORY], state[_IS_OFF]) != (maxmemory, not is_enforced):
            state[_MAXMEMORY], state[_IS_OFF], state[_DUE_MS] = maxmemory, not is_enforced, 0

    @property
    def level(self) -> int:
        """The Level whose remedies apply, as of the last reading."""
        return self.state[_LEVEL]

    @property
    def is_enforced(self) -> bool:
        """Whether `memory-protection` is on."""
        return not self.state[_IS_OFF]

    @property
    def is_refusing(self) -> bool:
        """Whether to answer -OOM. A neighbour that fills the machine does not cause that."""
        return bool(self.state[_REFUSING])

    @property
    def unread_bytes_max(self) -> int:
        """The unread output that holds a client back before HOLD_BACK. 0 if nobody is near it."""
        return self.state[_UNREAD_MAX]

    @property
    def oom_error(self) -> bytes:
        """The error for a command that is refused for lack of memory, with the true cause."""
        return CONTAINER_FULL if self.state[_REFUSING] else OUT_OF_MEMORY

    @property
    def suspends_work(self) -> bool:
        """Whether optional work should wait, because a passing shortage has another cause."""
        state = self.state
        if not self.poll() or self._vitals.clock() - state[_AMPLE_MS] > SUSPENSION_MS_MAX:
            return False
        others = tuple(holder for holder in Holder if holder != Holder.INDEX_BUILDS)
        return sum(size for size, _ in self._sizes(_HELD, others)) >= state[_UNIT]

    @property
    def seconds_to_reading(self) -> float:
        """When a process that may be growing should poll again."""
        due_ms = self.state[_DUE_MS] - self._vitals.clock() if self._is_started else READING_MS_MAX
        return max(due_ms, READING_MS_MIN) / 1000

    @property
    def measured_level(self) -> Level:
        """The level that the free memory calls for, even if its remedies are off."""
        return Level(self.state[_READ_LEVEL])

    @property
    def free_bytes(self) -> int:
        return self.state[_FREE]

    @property
    def limit_bytes(self) -> int:
        return self.state[_LIMIT]

    @property
    def keys_exceed_limit(self) -> bool:
        """Whether the keys alone are above `memory-limit`, so that no remedy could help."""
        return bool(self.state[_KEYS_EXCEED])

    @property
    def stall_seconds(self) -> float:
        """How long a holder must have made no progress to count as stalled."""
        return URGENT_STALL_SECONDS if self._drop_level == Level.DROP else STALL_SECONDS

    @property
    def _drop_level(self) -> int:
        return self.state[_DROP_LEVEL if self.state[_RUNS_ABOVE] else _LEVEL]

    def room_until(self, level: Level) -> int:
        """Return how many more bytes can be used before `level` begins. Negative beyond that."""
        if not self._is_started:
            return container.UNLIMITED_BYTES
        self.poll()
        return self.state[_FREE] - int(THRESHOLDS[level - 1] * self.state[_UNIT])

    def binding_room_until(self, level: Level) -> int:
        """Like `room_until`, for remedies that are futile if the server runs above its limit."""
        if not self._is_started or not self.is_enforced:
            return container.UNLIMITED_BYTES
        self.poll()
        return self.state[_BINDING_FREE] - int(THRESHOLDS[level - 1] * self.state[_UNIT])

    def must_refuse(self, size: int) -> bool:
        """Whether work that cannot be stopped halfway would pass the server's own limit."""
        is_close = self._is_started and 2 * size > self.room_until(Level.DROP)
        return is_close and bool(self.state[_MAY_DROP]) and size > container.read_memory().own_free

    def take_peak(self) -> Level:
        """Return the highest level since the last call."""
        peak, self.state[_PEAK_LEVEL] = self.state[_PEAK_LEVEL], self.state[_LEVEL]
        return Level(peak)

    def poll(self) -> int:
        """Take a reading if one is due, and return the level. Cheap if none is."""
        if self._is_started and self._vitals.clock() >= self.state[_DUE_MS]:
            self.read()
        return self.state[_LEVEL]

    def read(self) -> int:
        """Take a reading now, as after a large allocation, and return the level. O(processes)"""
        state = self.state
        if not self._is_started:
            return state[_LEVEL]
        state[_DUE_MS] = self._vitals.clock() + READING_MS_MIN  # so that others do not join in
        started = time.thread_time()
        container.STATED.size = state[_STATED]
        reading = container.read_memory()
        unit = self._unit(reading.limit)
        measured = _level_of(reading.free, unit, state[_READ_LEVEL])
        keys_exceed = 0 < container.STATED.size < self._key_bytes()
        highest = Level.HOLD_BACK if keys_exceed else Level.DROP
        highest = Level.GIVE_BACK if state[_IS_OFF] else highest
        level, state[_MAY_DROP] = min(measured, highest), highest == Level.DROP
        if not level:
            state[_AMPLE_MS] = self._vitals.clock()
        own = _level_of(reading.own_free, unit, Level.REFUSE * state[_REFUSING])
        state[_FREE], state[_LIMIT], state[_UNIT] = reading.free, reading.limit, unit
        state[_READ_LEVEL], state[_KEYS_EXCEED] = measured, keys_exceed
        may_reuse = self._may_reuse(level, reading.own_free, unit)
        state[_LEVEL], state[_REFUSING] = level, min(level, own) >= Level.REFUSE and not may_reuse
        state[_PEAK_LEVEL] = max(state[_PEAK_LEVEL], level)
        state[_UNREAD_MAX] = self._unread_max(reading.free, unit)
        state[_RUNS_ABOVE] = runs_above = keys_exceed or self._runs_above_limit(reading)
        state[_BINDING_FREE] = free = reading.real_free if runs_above else reading.free
        state[_DROP_LEVEL] = _level_of(free, unit, state[_DROP_LEVEL]) if runs_above else level
        state[_FREE_AT_DROP] = max(state[_FREE_AT_DROP], free)  # what it has returned
        distance = reading.free - THRESHOLDS[min(measured, Level.REFUSE)] * unit
        wait_ms = min(max(distance / GROWTH_BYTES_PER_MS, READING_MS_MIN), READING_MS_MAX)
        cost_ms = (time.thread_time() - started) * 1000
        state[_DUE_MS] = self._vitals.clock() + int(max(wait_ms, cost_ms / READING_SHARE_MAX))
        return level

    def _unread_max(self, free: int, unit: int) -> int:
        """Return 0 until clients hold half of the limit, as applying it slows large replies."""
        most = max(free - int(THRESHOLDS[0] * unit), unit)
        return most if self.is_enforced and 2 * self.held_bytes(Holder.CLIENTS) >= most else 0

    def _may_reuse(self, level: int, free: int, unit: int) -> bool:
        """Whether deleted keys have left gaps that the kernel cannot take back, but writes can."""
        state, keys = self.state, self._key_bytes()
        state[_FULL_KEYS] = max(state[_FULL_KEYS], keys) if level >= Level.HOLD_BACK else 0
        return keys <= state[_FULL_KEYS] - unit and free >= REUSE_THRESHOLD * unit

    def _runs_above_limit(self, reading: container.Reading) -> bool:
        """Whether no drop could bring the server back under `memory-limit`.

        Then the kernel evidently does not enforce it. The holders' reports lag behind the reading,
        so a new answer must last, unless the keys and the processes explain the excess.
        """
        state, now = self.state, self._vitals.clock()
        is_above = reading.free < min(reading.real_free, 0)
        is_futile = is_above and reading.free + sum(size for size, _ in self._sizes(_HELD)) < 0
        if (
            not is_above
            or is_futile == state[_RUNS_ABOVE]
            or now - state[_CONFIRMED_MS] >= ABOVE_LIMIT_MS
            or (is_futile and self._key_bytes() + self._process_bytes() > container.STATED.size)
        ):
            state[_CONFIRMED_MS] = now
            return is_futile
        return not is_futile

    def _process_bytes(self) -> int:
        return footprint.process_bytes(len(self._vitals.running()) - 1)

    def _unit(self, limit: int) -> int:
        unit = min(container.reserve_of(limit), UNIT_BYTES_MAX)
        if 0 < (maxmemory := self.state[_MAXMEMORY]) < limit:
            unit = min(unit, (limit - maxmemory - self._process_bytes()) // UNITS_OF_ROOM)
        return max(unit, UNIT_BYTES_MIN)

    def report(self, holder: Holder, held: int, stalled: int = 0, *, kept: int = 0) -> int:
        """Publish what this process's holders of one kind hold. Return the level.

        `stalled` is the part of `held` that has made no progress for `stall_seconds`. Bytes that
        several holders share count once, and as stalled only if dropping the stalled frees them.
        `kept` is the part that the process would not or could not free, even at DROP.
        """
        if (process := self._own_process()) is not None:
            at = _offset(process, holder)
            self._reports[at + _HELD], self._reports[at + _STALLED] = held, stalled
            self._reports[at + _DROPPABLE] = held - kept
            self._reports[at + _REPORTED_MS] = self._vitals.clock()
        return self.poll()

    def claim_drop(self, holder: Holder, upcoming: int = 0) -> Drop | None:
        """Return what this process must drop now, if its holders of this kind are next.

        The caller must then do so, and log it. Other holders get a moment to see the effect.
        `upcoming` is how much they may allocate before they can ask again.
        """
        state = self.state
        level, free, unit = self._drop_level, state[_BINDING_FREE], state[_UNIT]
        if upcoming and unit:
            level = max(level, _level_of(free - upcoming, unit, Level.AMPLE))
        if level < Level.REFUSE or state[_IS_OFF]:
            return None
        now = self._vitals.clock()
        is_worse = free < state[_FREE_AT_DROP] - unit // 2
        if now < state[_DROPPED_MS] + DROP_PAUSE_MS and not is_worse:
            return None
        # Whatever else has filled the memory, a victim must hold enough to help.
        stalled, at = max(self._sizes(_STALLED), default=(0, 0))
        is_stalled = stalled >= unit // 2
        if not is_stalled:
            held, at = max(self._sizes(_DROPPABLE), default=(0, 0))
            if level < Level.DROP or held < unit:
                return None
        if (process := self._own_process()) is None or at != _offset(process, holder):
            return None
        state[_DROPPED_MS], state[_FREE_AT_DROP] = now, free
        self._drops[holder] += 1
        goal = Level.HOLD_BACK if is_stalled else Level.REFUSE
        return Drop(max(int(THRESHOLDS[goal - 1] * unit) - free, unit), is_stalled)

    def held_bytes(self, holder: Holder) -> int:
        """Return what the holders of one kind have reported, over all processes."""
        return sum(size for size, _ in self._sizes(_HELD, (holder,)))

    def drops(self, holder: Holder) -> int:
        """Return how often holders of one kind were dropped."""
        return self._drops[holder]

    def _sizes(
        self, field: int, holders: tuple[Holder, ...] = tuple(Holder)
    ) -> Iterator[tuple[int, int]]:
        """Yield one field of each current report, with the report's offset."""
        reports, oldest = self._reports, self._vitals.clock() - STALE_REPORT_MS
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


def _level_of(free: int, unit: int, current: int) -> int:
    return sum(
        free < (threshold + HYSTERESIS * (level <= current)) * unit
        for level, threshold in enumerate(THRESHOLDS, 1)
    )


PRESSURE: Final = Pressure()
