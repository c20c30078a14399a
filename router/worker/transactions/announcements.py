"""Prevents races between appends to a time series and transactions on the same series.

An append such as TS.ADD normally goes straight to its shard, without a transaction. That is unsafe
while a transaction changes the series' compaction rules, or starts a new compaction bucket. Such a
transaction therefore takes these steps:

1. It *announces* the series' key in shared memory. From then on, all workers run appends to that
   key as transactions too.
2. It waits until the other workers have sent the appends that they had already queued.
3. It takes its locks and runs.
4. It retracts the announcement.

See shards/series_tables/link_windows.pxd.
"""

from __future__ import annotations

import asyncio
from typing import Final

from router.worker.transactions.async_transaction import EXCLUSIVE
from router.worker.transactions.needs import Needs
from sessions.host.barriers import Barriers
from shards.series_tables.link_windows import Announcement, GracePeriod, has_joined
from shards.series_tables.links import has_marks

EAGER_POLLS: Final = 8
POLL_SECONDS: Final = 0.001


def needs_announcement(needs: Needs) -> bool:
    """Return whether a transaction must call `announce` before it takes its locks.

    That is the case if it may change a time series' compaction rules, or start a new bucket.
    """
    # A transaction that locks the whole server cannot restart to announce a key later. So it
    # announces all keys up front, if any series has had a compaction rule (`has_marks`).
    return (bool(needs.announced) or (needs.mode == EXCLUSIVE and has_marks())) and has_joined()


async def announce(needs: Needs, host: Barriers) -> Announcement:
    """Make all workers run appends to the time series in `needs.announced` as transactions.

    This keeps a TS.ADD from racing with the caller's own transaction. Call it before taking the
    locks, and call `retract` on the result when the transaction ends.
    """
    announcement = Announcement(None if needs.mode == EXCLUSIVE else needs.announced)
    # Wait until the other workers have sent the appends that they queued before the announcement.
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
