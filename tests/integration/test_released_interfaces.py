"""The last release's JSON outputs, routes, metrics and Python API keep their fields and types.

tests/support/interfaces.py has recorded them in tests/data/released, from that release's build.
"""

from __future__ import annotations

import json

import pytest

from tests.support.interfaces import SCENARIOS, breaks, cluster_node, group, shape
from tests.support.releases import COMMIT
from tests.support.servers import ROOT

pytestmark = pytest.mark.long

RECORD = json.loads((ROOT / f"tests/data/released/{COMMIT}.json").read_text())


@pytest.mark.usefixtures("ours_only")
@pytest.mark.parametrize(
    "scenario",
    [
        pytest.param(one, marks=pytest.mark.extended) if one in (group, cluster_node) else one
        for one in SCENARIOS
    ],
)
def test_released_fields_remain(scenario, tmp_path):
    current = dict(scenario(tmp_path))
    released = RECORD[scenario.__name__].items()
    assert released
    assert {name for name, _ in released} <= current.keys()
    assert [(name, one) for name, old in released for one in breaks(old, current[name])] == []


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({"keys": [{"size": 1.5, "new": 1}], "new": 1}, []),
        ({"keys": []}, []),
        ({"keys": [{"bytes": 1}]}, ["$.keys[].size is missing"]),
        ({"keys": [{"size": "1"}]}, ["$.keys[].size was number, and is string"]),
        ({"keys": None}, ["$.keys was array, and is null"]),
        ({}, ["$.keys is missing"]),
    ],
)
def test_only_a_lost_field_or_another_type_is_a_break(value, expected):
    released = {"$": "object", "$.keys": "array", "$.keys[]": "object", "$.keys[].size": "number"}
    assert list(breaks(released, shape(value))) == expected
