"""Tests the checks of shardctl migrate, with mocks in place of real source servers."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from shardctl.migrate import sync
from shardctl.migrate.checks import _json_dialect, _series_increments
from shardctl.migrate.surprises import is_higher


@pytest.mark.parametrize(
    ("name", "version", "is_risky"),
    [("json", 10002, True), ("ReJSON", 20808, False), ("ReJSON", 80200, False), ("bf", 1, False)],
)
def test_replicating_another_json_dialect_is_a_risk(name, version, is_risky):
    source = Mock(optional=lambda *_: [["name", name, "ver", version, "path", "", "args", []]])
    found = list(_json_dialect(Mock(sources=[source], is_scan=False)))
    assert [finding.is_wrong for finding in found] == [False] * is_risky
    assert not list(_json_dialect(Mock(sources=[source], is_scan=True)))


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
    ("command", "server", "is_risky"),
    [
        ("TS.INCRBY", "redis", True),
        ("ts.decrby", "redis", True),
        ("ts.add", "redis", False),
        ("ts.incrby", "shardis", False),
    ],
)
def test_increments_of_a_series_on_redis_are_a_risk(command, server, is_risky):
    source = Mock(
        optional_info=lambda _: {f"cmdstat_{command}": ""}, info=lambda _: {f"{server}_version": ""}
    )
    assert len(list(_series_increments(Mock(sources=[source], is_scan=False)))) == is_risky
    assert not list(_series_increments(Mock(sources=[source], is_scan=True)))


def test_the_sync_lasts_until_the_target_has_built_its_indexes(monkeypatch):
    monkeypatch.setattr(sync, "replication_from", lambda _: Mock(link=Mock(state="up")))
    target = Mock(info=Mock(side_effect=[{"loading": "1"}, {"loading": "0"}]))
    sync._wait_for_link(Mock(), target, Mock())
    assert target.info.call_count == 2
