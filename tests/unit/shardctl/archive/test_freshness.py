"""Tests how continuous backup and restore decide whether a backup is up to date.

Two things could mislead them. A stalled server reports an outdated replication offset. And if
listing the backup's files is slow, even the newest file looks old, as if the backup had stopped.
"""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from replication.status import Status
from router.replicator import progress
from shardctl.backup import point_in_time
from shardctl.backup.archive.objects import Mark
from shardctl.backup.archive.source import has_current_offset


class Clock:
    now = 1000.0

    def time(self):
        return self.now

    monotonic = time

    def advance(self, seconds):
        self.now += seconds

    sleep = advance


@pytest.mark.parametrize("shards_respond", [True, False])
def test_a_silent_replica_neither_stops_marks_nor_hides_a_stall(monkeypatch, shards_respond):
    monkeypatch.setattr(progress, "time", clock := Clock())
    silent = SimpleNamespace(
        ip="h", port=7, state="online", offset=1, lag_seconds=9, acknowledges=True
    )
    status = Status(offset=2, replicas=[silent])
    stream = SimpleNamespace(after_drain=lambda drained: drained())
    watcher = progress.Progress(stream)
    for _ in range(2):
        watcher.check(status)
        clock.advance(5)
        if not shards_respond:
            stream.after_drain = lambda drained: None
    info = {"repl_backlog_active": "1", "stalled_reason": watcher.longest_stall(status).reason}
    assert has_current_offset(info) == shards_respond


@pytest.mark.parametrize(("is_running", "listings"), [(True, 2), (False, 1)])
def test_a_slow_listing_is_not_taken_for_a_stopped_follower(
    monkeypatch, tmp_path, is_running, listings
):
    monkeypatch.setattr(point_in_time, "time", clock := Clock())
    listed = []

    def list_slowly(store):
        listed.append(Mark((clock.now - 2) * 1000 if is_running else 0, "a", 0))
        clock.advance(60)
        return SimpleNamespace(latest=listed[-1])

    monkeypatch.setattr(point_in_time, "Archive", list_slowly)
    assert point_in_time.recent_archive(tmp_path, None).latest == listed[-1]
    assert len(listed) == listings
    point_in_time.await_archive(tmp_path, lambda archive: False, 0)
    assert len(listed) == listings + 1
