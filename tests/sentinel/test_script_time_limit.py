"""A script-time-limit below the sentinels' timeout prevents a failover.

Without it, an endless script causes one: see test_stalls.py.
"""

from __future__ import annotations

import pytest

from tests.sentinel.recorded_group import Group

pytestmark = pytest.mark.distributed

LIMIT_MS, DOWN_MS = 1000, 5000
ENDLESS = "redis.call('SET', KEYS[1], 1) while true do end"


def failover_attempts(group):
    return sum(one.log(100_000).count("+try-failover") for one in group.sentinels)


def test_endless_scripts_cause_no_failover_and_leave_no_trace():
    with Group() as group:
        group.start(f"script-time-limit {LIMIT_MS}", "busy-reply-threshold 2000", down_ms=DOWN_MS)
        primary = group.primary()
        attempts = failover_attempts(group)  # a new group may elect its first primary
        with group.writing(), primary.client() as client:
            for _ in range(2 * DOWN_MS // LIMIT_MS):
                assert b"rolled back" in client.call("EVAL", ENDLESS, 1, "k")
        assert group.primary() is primary
        assert failover_attempts(group) == attempts, group.logs()
        assert [one.ask("EXISTS k") for one in group.servers] == ["0"] * 3
