"""Tests the checks of shardctl migrate, with mocks in place of real source servers."""

from __future__ import annotations

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from shardctl.migrate import checks, inexact_writes, sync
from shardctl.migrate.servers import MigrationError
from shardctl.migrate.surprises import is_higher


@pytest.mark.parametrize(
    ("theirs", "ours", "expected"),
    [
        ("20", "10", True),
        ("10", "10", False),
        ("0", "10", True),
        ("10", "0", False),
        ("", "10", False),
        ("0", "5%", True),
        ("1000", "5%", False),
        ("normal 0 0 0 pubsub 64 8 60", "normal 0 0 0 pubsub 32 8 60", True),
        ("normal 0 0 0 pubsub 32 8 0", "normal 0 0 0 pubsub 32 8 60", False),
    ],
)
def test_zero_is_the_highest_limit(theirs, ours, expected):
    assert is_higher(theirs, ours) == expected


@pytest.mark.parametrize(
    ("command", "server", "module", "is_risky"),
    [
        ("TS.INCRBY", "redis", "timeseries", True),
        ("TS.DECRBY", "redis", "timeseries", True),
        ("TS.ADD", "redis", "timeseries", False),
        ("TS.INCRBY", "shardis", "timeseries", False),
        ("JSON.DEL", "valkey", "json", True),
        ("JSON.GET", "valkey", "json", False),
        ("JSON.DEL", "redis", "ReJSON", False),
    ],
)
def test_a_write_that_replays_differently_is_a_risk_and_then_an_error(
    command, server, module, is_risky
):
    source = Mock(
        calls=lambda: {command: 1},
        info=lambda _: {f"{server}_version": ""},
        optional_info=lambda _: {},
        optional=lambda *_: [["name", module, "ver", 1]],
    )
    assert [one.is_wrong for one in inexact_writes.findings([source], ())] == [False] * is_risky
    assert not list(inexact_writes.findings([source], {command}))
    before = inexact_writes.count_calls([source])
    inexact_writes.require_none_since([source], before, ())
    source.calls = lambda: {command: 2}
    inexact_writes.require_none_since([source], before, {command})
    with pytest.raises(MigrationError, match=command) if is_risky else nullcontext():
        inexact_writes.require_none_since([source], before, ())


def test_the_sync_lasts_until_the_target_has_built_its_indexes(monkeypatch):
    monkeypatch.setattr(sync, "replication_from", lambda _: Mock(link=Mock(state="up")))
    target = Mock(info=Mock(side_effect=[{"loading": "1"}, {"loading": "0"}]))
    sync._wait_for_link(Mock(), target, Mock())
    assert target.info.call_count == 2


@pytest.mark.parametrize(
    ("source_policy", "cache_policy", "is_scan", "may_copy", "is_wrong"),
    [
        ("allkeys-lru", "noeviction", False, True, True),
        ("allkeys-lru", "noeviction", True, True, True),
        ("allkeys-lru", "noeviction", False, False, False),
        ("noeviction", "noeviction", True, True, False),
        ("noeviction", "allkeys-lru", True, False, True),
        ("noeviction", "allkeys-lru", False, False, False),  # the target checks each key
    ],
)
def test_blessed_keys_stop_a_migration_that_could_evict_them(
    source_policy, cache_policy, is_scan, may_copy, is_wrong
):
    source, target = Mock(), Mock()
    source.optional_info.return_value = {"blessed_keys": "1", "maxmemory_policy": source_policy}
    policies = {"maxmemory_policy": "noeviction", "eviction_policy": cache_policy}
    target.optional_info.return_value = policies
    target.optional.return_value = ["drop-bless-flags", "no"]
    plan = Mock(sources=[source], target=target, is_scan=is_scan, may_copy_config=may_copy)
    (finding,) = checks._protected_keys(plan)
    assert finding.is_wrong == is_wrong
