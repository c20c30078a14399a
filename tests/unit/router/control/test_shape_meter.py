"""How `shards auto` uses sampled requests to estimate the cost of running more shards."""

from __future__ import annotations

import pytest

from protocol.settings.key_groups import NO_GROUPS
from router.control.shape.meter import Meter
from router.shape.forecast import Forecast
from router.shape.traffic import Kind, Sample
from shards.series_tables.links import renew_marks
from tests.support.datasets import ask
from tests.support.shard import TABLE, Shard


@pytest.fixture(autouse=True)
def forget_marks():
    yield
    renew_marks()


@pytest.mark.parametrize(
    ("command", "key", "is_slow"),
    [("TS.ADD", b"{a}raw", True), ("TS.ADD", b"plain", False), ("TS.GET", b"{a}raw", False)],
)
def test_appends_to_a_series_with_a_rule_count_against_a_split(command, key, is_slow):
    shard = Shard()
    for name in "{a}raw", "{a}sum":
        ask(shard, "TS.CREATE", name)
    ask(shard, "TS.CREATERULE", "{a}raw", "{a}sum", "AGGREGATION", "sum", 10)
    sampled = [([TABLE.table[command].id], [], False, False, 1, 0.5, 31, [key], None)]
    forecast = Forecast(Sample(Meter(None, TABLE.table)._requests(sampled)), NO_GROUPS)
    assert forecast.share(Kind.DEPENDENT, 4) == is_slow


@pytest.mark.parametrize(
    ("keys", "share"), [([b"{a}1", b"{a}2"], 0), ([b"a", b"b"], 0.75), ([b"a"], 0), ([], 0)]
)
def test_a_script_is_judged_by_the_keys_that_it_uses(keys, share):
    sampled = [([TABLE.table["EVALSHA"].id], [], False, False, 3, 5.0, 1, keys, None)]
    forecast = Forecast(Sample(Meter(None, TABLE.table)._requests(sampled)), NO_GROUPS)
    assert forecast.share(Kind.DEPENDENT, 4) == share


@pytest.mark.parametrize(("count", "microseconds"), [(7, 10.0), (8, 900.0)])
def test_a_frequent_key_is_priced_by_its_own_requests(count, microseconds):
    sort = [TABLE.table["SORT"].id], [], False, False, 1
    sampled = [(*sort, 900.0, 1, [b"large"], None)] * count
    sampled += [(*sort, 10.0, 1, [b"small:%d" % n], None) for n in range(30)]
    times = {one.keys: one.microseconds for one in Meter(None, TABLE.table)._requests(sampled)}
    assert times[b"large",] - times[b"small:0",] == pytest.approx(microseconds - 10)
