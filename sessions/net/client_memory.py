"""Reports one process's client buffers to actors/ipc/pressure, and disconnects whom that selects.

Backpressure is applied where their commands run: see sessions/core/session.pxd. Large
requests are read in turn (sessions/net/intake.pxd), within a budget that is set here.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from actors.ipc.memory_account import MemoryAccount
from actors.ipc.pressure import (
    DROPPABLE,
    PRESSURE,
    SLOW,
    STALL_SECONDS,
    STALLED,
    STEP_BYTES,
    Drop,
    Holder,
    Level,
)
from sessions.net.holders import (
    drop_client,
    in_flight_bytes,
    list_holders,
    return_free_pages,
    review_backpressure,
    unread_bytes,
)

if TYPE_CHECKING:
    from sessions.core.dispatcher import Dispatcher
    from sessions.core.session import Session
    from sessions.net.intake import Intake

HOLDER_BYTES_MIN: Final = 32 << 10
"""A client with smaller buffers is neither counted nor disconnected."""
LARGE_BYTES_MIN: Final = 4 << 20
BACKLOG_BYTES_MIN: Final = 256 << 10
"""A client that makes progress is dropped only if it is large, or has such a backlog unread."""
INTAKE_SHARE_OF_ROOM: Final = 4
"""A request is copied on its way, and other workers want their share."""
INTAKE_BYTES_MIN: Final = 2 << 20
INTAKE_SECONDS: Final = 0.025
"""How often the budget and the turns are reviewed while clients wait for one."""
CHECK_SHARE_MAX: Final = 0.1
"""The share of the time that checks may take while buffers grow, short of REFUSE."""
UNMEASURED_GROWTH_BYTES_MAX: Final = 2 * STEP_BYTES
"""Before HOLD_BACK, buffers may grow by this much between two readings."""
TRIM_SECONDS: Final = 10.0
URGENT_TRIM_SECONDS: Final = 0.05
"""How long a worker keeps free pages: normally, and after heavy traffic under pressure.

An idle worker trims too, because a closed client's session can outlive its connection.
"""

logger = logging.getLogger("shardis")


class ClientMemory:
    def __init__(
        self,
        dispatcher: Dispatcher,
        intake: Intake,
        loop: asyncio.AbstractEventLoop,
        flush: Callable[[], None],
    ) -> None:
        self._account = MemoryAccount(Holder.CLIENTS)
        self._intake = intake
        self._is_reviewing = False  # a call of `_review_intake` is scheduled
        self._dispatcher = dispatcher
        self._loop = loop
        self._flush = flush
        # By client ID, because a reference would keep a closed client's MULTI block alive.
        self._progress: dict[int, tuple[int | None, float]] = {}  # and since when
        self._least_held = 0  # since this process last asked for a reading
        self._unchecked = 0  # bytes of traffic since the last check
        self._check_due_at = 0.0
        self._is_scheduled = False
        self._trimmed_at = time.monotonic()
        self._has_grown = False  # since then
        self.readers = 1
        """How many processes read requests, and so share the room."""
        self.trims = False
        """Whether to return free pages. A shard's reclaimer does that itself, without a stall."""
        dispatcher.on_growth = self._note_growth
        intake.on_waiting = self._review_intake_soon

    @property
    def is_watching(self) -> bool:
        """Whether `check` is due several times a second, even if the process is idle."""
        return bool(self._progress)

    def _note_growth(self) -> None:
        self._has_grown = True
        level = PRESSURE.poll()
        self._unchecked += STEP_BYTES
        is_near = level or 4 * self._unchecked > PRESSURE.room_until(Level.GIVE_BACK)
        if is_near:
            self._limit_intake()
        is_due = level >= Level.REFUSE or (is_near and time.monotonic() >= self._check_due_at)
        if is_due and not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._check_soon)  # not now: a client is being served

    def _limit_intake(self) -> None:
        ample = PRESSURE.room_until(Level.GIVE_BACK)
        if not PRESSURE.is_enforced or (ample > 4 * self._unchecked and not self._intake.waiting):
            self._intake.lift()
        else:
            room = PRESSURE.room_until(Level.REFUSE)
            budget = max(room // INTAKE_SHARE_OF_ROOM, ample // 2, INTAKE_BYTES_MIN)
            must_discard = PRESSURE.level == Level.DROP and bool(PRESSURE.is_refusing)
            if PRESSURE.is_cache_shrinking and room < PRESSURE.unit_bytes:
                budget = room = 0
            self._intake.limit(budget, max(room, 0) // self.readers, must_discard)

    def _review_intake_soon(self) -> None:
        if not self._is_reviewing:
            self._is_reviewing = True
            self._loop.call_later(INTAKE_SECONDS, self._review_intake)

    def _review_intake(self) -> None:
        self._is_reviewing = False
        if self._intake.waiting:
            self._limit_intake()
            self._review_intake_soon()
            self._flush()

    def _check_soon(self) -> None:
        self._is_scheduled = False
        self.check(time.monotonic())
        self._flush()

    def check(self, now: float) -> None:
        """Call this several times a second, and flush the sessions afterwards. O(clients)"""
        if self._review_holders(now):
            self._trim(now)  # only now are the dropped sessions freed
        review_backpressure(self._dispatcher)

    def _review_holders(self, now: float) -> bool:
        """Report the clients' buffers, and return whether any clients were due to be dropped."""
        sizes: dict[Session, int] = {}
        before, self._progress = self._progress, {}
        for session, size, progress in list_holders(self._dispatcher, HOLDER_BYTES_MIN):
            last, since = before.get(session.id, (None, now))
            has_moved = last is None or progress != last
            self._progress[session.id] = progress, now if has_moved else since
            sizes[session] = size
        worthwhile = {one: size for one, size in sizes.items() if _is_worth_dropping(one, size)}
        patience = PRESSURE.stall_seconds
        stalled = {
            one: size
            for one, size in sizes.items()
            if now - self._progress[one.id][1] >= (patience if one in worthwhile else STALL_SECONDS)
        }
        self._check_due_at = now + (time.monotonic() - now) / CHECK_SHARE_MAX
        held = sum(sizes.values()) + in_flight_bytes(self._dispatcher)
        slow = {one: size for one, size in worthwhile.items() if _is_fed_by_others(one)}
        drop = self._account.report(
            held,
            stalled=sum(stalled.values()),
            slow=sum(slow.values()),
            kept=held - sum((worthwhile | stalled).values()),
        )
        level = PRESSURE.poll()
        self._limit_intake()
        self._least_held = min(self._least_held, held)
        room, self._unchecked = PRESSURE.room_until(Level.GIVE_BACK), 0
        step = STEP_BYTES // 2 if level >= Level.HOLD_BACK else UNMEASURED_GROWTH_BYTES_MAX
        if held - self._least_held > max(step, room // 4):
            level, self._least_held = PRESSURE.read(), held
        self._has_grown |= bool(before.keys() - self._progress.keys())
        wait = TRIM_SECONDS
        if self._has_grown and level >= Level.GIVE_BACK:
            wait = 0 if level == Level.DROP else URGENT_TRIM_SECONDS
        if self.trims and now - self._trimmed_at >= wait:
            self._trim(now)
        if drop:
            victims = {STALLED: stalled, SLOW: slow, DROPPABLE: worthwhile | stalled}
            self._disconnect(victims[drop.part], drop)
        return drop is not None

    def _trim(self, now: float) -> None:
        self._trimmed_at, self._has_grown = now, False
        return_free_pages()
        if PRESSURE.level >= Level.REFUSE:
            PRESSURE.read()

    def _disconnect(self, sizes: dict[Session, int], drop: Drop) -> None:
        missing = drop.size
        for session in sorted(sizes, key=sizes.__getitem__, reverse=True):
            if missing <= 0:
                return
            logger.warning(
                "Only %d of %d MB of memory are free. Disconnecting %sclient %d with %.1f MB",
                max(PRESSURE.free_bytes, 0) >> 20,
                PRESSURE.limit_bytes >> 20,
                "stalled " if drop.part == STALLED else "",
                session.id,
                sizes[session] / (1 << 20),
            )
            drop_client(session)
            missing -= sizes[session]


def _is_worth_dropping(session: Session, size: int) -> bool:
    """Whether to drop a client even if it makes progress. Smaller requests wait for a turn."""
    if size >= LARGE_BYTES_MIN or _is_fed_by_others(session):
        return True  # a subscriber's share says little, because the last one to go frees it all
    return unread_bytes(session) >= BACKLOG_BYTES_MIN


def _is_fed_by_others(session: Session) -> bool:
    return session.kind == "pubsub" or session.monitoring is not None
