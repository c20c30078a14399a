"""Migration checks for sources that the test suite has no server for."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from shardctl.migrate.checks import _json_dialect


@pytest.mark.parametrize(
    ("name", "version", "is_risky"),
    [("json", 10002, True), ("ReJSON", 20808, False), ("ReJSON", 80200, False), ("bf", 1, False)],
)
def test_replicating_another_json_dialect_is_a_risk(name, version, is_risky):
    source = Mock(optional=lambda *_: [["name", name, "ver", version, "path", "", "args", []]])
    found = list(_json_dialect(Mock(sources=[source], is_scan=False)))
    assert [finding.is_wrong for finding in found] == [False] * is_risky
    assert not list(_json_dialect(Mock(sources=[source], is_scan=True)))
