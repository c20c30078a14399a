"""Warns all workers before a transaction changes the compaction state of a time series.

Such a transaction changes compaction rules, or moves a series to a new bucket. It first
*announces* the keys in shared memory. Appends to an announced key then run as transactions too.
See protocol/link_windows.pxd.
"""

from __future__ import annotations

import asyncio
from typing import Final

from protocol.link_windows import Announcement, GracePeriod, has_joined
from protocol.links import has_marks
from router.worker.transactions.async_transaction import EXCLUSIVE
from router.worker.transactions.needs import Needs
from sessions.host.barriers import Barriers

EAGER_POLLS: Final = 8
POLL_SECONDS: Final = 0.001


def needs_announcement(needs: Needs) -> bool:
    """Return whether a transaction must call `announce` before it requests its locks.

    A transaction that locks the whole server cannot restart, so it announces all keys if any time
    series are linked by compaction rules.
    """
    return (bool(needs.announced) or (needs.mode == EXCLUSIVE and has_marks())) and has_joined()


async def announce(needs: Needs, host: Barriers) -> Announcement:
    """Make all workers run appends to the keys in `needs.announced` as transactions.

    Wait until the workers have sent the commands that they had already routed. Return the
    announcement, which the caller must retract. Call this before locking.
    """
    announcement = Announcement(None if needs.mode == EXCLUSIVE else needs.announced)
    grace, polls = GracePeriod(), 0
    try:
        while not grace.has_passed():
            host.schedule_flush()  # another worker may be waiting for this one
            await asyncio.sleep(0 if polls < EAGER_POLLS else POLL_SECONDS)
            polls += 1
    except asyncio.CancelledError:
        announcement.retract()
        raise
    return announcement
