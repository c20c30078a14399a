"""Prevents races between appends to a time series and transactions on the same series.

An append such as TS.ADD normally goes straight to its shard, without a transaction. That is unsafe
while a transaction changes the series' compaction rules, or starts a new compaction bucket. Such a
transaction therefore first *announces* its keys in shared memory. All workers then run appends to
those keys as transactions too. See protocol/link_windows.pxd.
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
    """Return whether a transaction must call `announce` before it takes its locks.

    Appends such as TS.ADD normally run outside transactions. They could then race with a
    transaction that changes a series' compaction rules or starts a new compaction bucket.
    `announce` prevents that for the series listed in `needs.announced`.

    A transaction that locks the whole server cannot restart to add a series to that list. So it
    announces all keys up front, if any time series has a compaction rule.
    """
    return (bool(needs.announced) or (needs.mode == EXCLUSIVE and has_marks())) and has_joined()


async def announce(needs: Needs, host: Barriers) -> Announcement:
    """Warn all workers that a transaction will change the time series in `needs.announced`.

    Workers then run each append to those series (such as TS.ADD) in a transaction of its own, so
    that it cannot race with the announced transaction. Appends that a worker has already queued are
    not affected, so this waits until they have been sent to the shards.

    Call this before locking. The caller must `retract` the returned announcement afterwards.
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
