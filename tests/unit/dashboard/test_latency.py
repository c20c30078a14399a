"""Tests the overall latency figure that the dashboard shows.

The figure is the larger of two times: the slowest command's p99, and the time that requests wait in
queues.
"""

from types import SimpleNamespace

from dashboard.latency import FIELD, CommandLatency


def headline(*samples):
    latency = CommandLatency(10)
    for at, histograms in samples:
        info = {FIELD + name: text for name, text in histograms.items()}
        latency.add(SimpleNamespace(at=at, info=info))
    return tuple(latency.totals().values())


def test_a_frequent_fast_command_does_not_hide_a_slow_one():
    busy = {"get": "2=1000000", "exec": "100=5,490000=5"}
    assert headline((0, {}), (2, busy)) == (490000, "exec")


def test_only_recent_calls_count():
    old, new = {"get": "2=10", "exec": "490000=5"}, {"get": "2=20", "exec": "490000=5"}
    assert headline() == headline((0, old)) == headline((0, old), (2, old)) == (None, None)
    assert headline((0, {}), (2, old), (10, new)) == (490000, "exec")
    assert headline((0, {}), (2, old), (11, new)) == (2, "get")


def test_a_long_gap_or_a_reset_loses_no_calls():
    assert headline((0, {}), (60, {"get": "2=1"})) == (2, "get")
    assert headline((0, {"get": "2=10"}), (2, {"get": "5=1"})) == (5, "get")


def test_queueing_counts_when_it_is_longer_than_any_command():
    latency = CommandLatency(10)
    latency.add(SimpleNamespace(at=0, info={}))
    for wait, expected in ("100", (500, "get")), ("80000", (80000, None)):
        latency.add(SimpleNamespace(at=2, info={FIELD + "get": "500=9", "queue_wait_usec": wait}))
        assert tuple(latency.totals().values()) == expected
