"""Decides when a script that can be rolled back has taken too much memory.

A script holds much more than its data: undo records, AOF records, withheld messages and Lua's heap.
Instead of adding those up, this measures how much the processes that work for it have grown.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from actors.ipc.memory_account import MemoryAccount
from actors.ipc.page import SharedPage
from actors.ipc.pressure import PRESSURE, STEP_BYTES, Holder, Level
from actors.system.process_stats import resident_bytes
from protocol.settings.replica_mode import enforced_maxmemory

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

MARGIN_BYTES: Final = 16 << 20
"""What a script can allocate between two checks."""
AMPLE_BYTES: Final = 1 << 30
"""With this much free, Lua's own limit comes first, and scripts are spared the undo log."""
GUARDED_CALLS: Final = 8
OVERRUN_BYTES_MIN: Final = 64 << 20
OVERRUN_SHARE: Final = 0.5
"""A script under script-time-limit may pass maxmemory by the larger of these two."""

NO_MEMORY: Final = b"The server was about to run out. Do the work in smaller steps, or add memory."
PAST_MAXMEMORY: Final = (
    b"It was far past maxmemory. To let it finish, raise that, or send SCRIPT NO-LIMIT ON first."
)


def guarded_calls() -> int:
    """How many calls of each script need an undo log until the next tick.

    It is too late to start one after the first write. A script that runs many times in a tick is a
    short one, which the log would only slow down.
    """
    if PRESSURE.room_until(Level.DROP) >= AMPLE_BYTES:
        return 0
    return GUARDED_CALLS if PRESSURE.room_until(Level.GIVE_BACK) > 0 else sys.maxsize


class MemoryWatch:
    """Measures one script at a time.

    `pids()` returns the processes that hold memory for it. `release()` must arrange for free memory
    to be returned after the rollback, or the next script could reuse it without being measured.
    """

    def __init__(
        self,
        page: SharedPage,
        settings: ConfigValues,
        pids: Callable[[], Iterable[int]],
        release: Callable[[], object],
    ) -> None:
        self._page, self._settings, self._pids, self._release = page, settings, pids, release
        self._account = MemoryAccount(Holder.SCRIPTS)
        self._base = 0
        self._read_at = 0  # the growth at the last reading of the free memory
        self._allowed: int | None = None

    def begin(self, *, is_limited: bool) -> None:
        """Start measuring. `is_limited` means that script-time-limit applies to the script."""
        self._base, self._read_at, self._allowed = self._resident(), 0, None
        if is_limited and (maximum := enforced_maxmemory(self._settings)):
            room = max(maximum - self._page.total("limited_memory"), 0)
            self._allowed = room + max(int(maximum * OVERRUN_SHARE), OVERRUN_BYTES_MIN)

    def check(self) -> bytes | None:
        """Return why the script must be stopped now, or None. O(processes)"""
        reason = self._reason(self._resident() - self._base)
        if reason is not None:
            self._account.close()
            self._release()
        return reason

    def _reason(self, growth: int) -> bytes | None:
        if self._allowed is not None and growth > self._allowed:
            return PAST_MAXMEMORY
        if growth < STEP_BYTES:
            return None
        if growth >= self._read_at * 9 // 8:
            self._read_at = growth
            PRESSURE.read()
        # Tables and buffers grow by doubling, and a commit copies the script's AOF records.
        upcoming = min(growth, MARGIN_BYTES) + growth // 2
        return NO_MEMORY if self._account.report(growth, upcoming=upcoming) else None

    def _resident(self) -> int:
        return sum(map(resident_bytes, self._pids()))
