"""Downsampling, gaps and retention of the per-shard time series."""

from __future__ import annotations

from dashboard.shard_history import Timeline


def test_a_point_holds_the_time_weighted_average_or_the_peak() -> None:
    timeline = Timeline(3600, 60)
    timeline.add(10, 9, [{"ops": 100, "p99": 7}])
    timeline.add(11, 1, [{"ops": 200, "p99": 3}])
    timeline.add(12, 1, [{"ops": None}])
    values = timeline.export()["values"]
    assert (values["ops"], values["p99"], values["cpu"]) == ([[110]], [[7]], [[None]])


def test_shards_may_be_added_down_or_removed() -> None:
    timeline, up = Timeline(3600, 10), {"keys": 1}
    for at, shards in ((0, [up]), (10, [up]), (11, [up, up]), (20, [{}, up]), (30, [up])):
        timeline.add(at, 1, shards)
    assert timeline.export()["values"]["keys"] == [[1, 1, None, 1], [None, 1, 1, None]]


def test_an_outage_leaves_a_gap_but_idle_sampling_does_not() -> None:
    timeline = Timeline(300, 2)
    for at in (0, 10, 100):
        timeline.add(at, 10, [{"keys": at}])
    assert timeline.export()["values"]["keys"] == [[0, 10, None, 100]]


def test_only_points_in_range_are_kept() -> None:
    timeline = Timeline(30, 10)
    for at in range(100):
        timeline.add(at, 1, [{}])
    assert timeline.export()["time"] == [60, 70, 80, 90]
    assert timeline.export(since=80)["time"] == [80, 90]


def test_points_stay_in_order_when_the_clock_is_set_back() -> None:
    timeline = Timeline(300, 10)
    for at in (0, 10, 20, 30, 15):
        timeline.add(at, 1, [{"keys": at}])
    assert timeline.export()["values"]["keys"] == [[0, 15]]
    assert timeline.export(since=30)["time"] == [10]
