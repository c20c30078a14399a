"""Tests the statistics that the dashboard shows, such as latency and per-shard history.

The dashboard's own polling must not appear in the slow log or among the busiest commands.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from dashboard.latency import FIELD
from dashboard.shard_history import RANGES, SERIES
from dashboard.stats import parse_histogram
from protocol.client.requests import encode
from tests.support.browsing import Browser
from tests.support.patience import attempts
from tests.support.servers import Configuration, Shardis, free_port

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

SPIN = b"""
local function now() local t = redis.call('TIME'); return t[1] + t[2] / 1e6 end
local start = now()
while now() < start + 1.5 do end
"""
Dashboard = tuple[Shardis, Browser]


@pytest.fixture
def dashboard() -> Iterator[Dashboard]:
    port = free_port()
    extra = ("--dashboard-port", str(port), "--appendonly", "yes")
    server = Shardis(Configuration(shards=2, workers=2, extra=extra))
    server.start()
    try:
        browser = Browser(port).wait()
        browser.request("/")
        browser.begin()
        yield server, browser
    finally:
        server.stop()


def test_polling_is_left_out_of_the_slow_log_and_the_busiest_commands(dashboard: Dashboard) -> None:
    server, browser = dashboard
    browser.act("config", {"name": "slowlog-log-slower-than", "value": "0"})
    for path in ("slots", "keys", "slowlog", "clients", "config", "moves"):
        assert browser.request(f"/api/{path}").status == 200
    assert browser.request("/metrics").status == 200
    # The test harness may still have been checking that the server is up.
    busiest = {one["command"] for one in browser.frame(after=3)["commands"]}
    assert busiest <= {"config|set", "ping"}
    slow = [entry["command"] for entry in browser.request("/api/slowlog").json]
    assert slow == ["CONFIG SET slowlog-log-slower-than 0"]

    with server.client() as client:
        client.pipeline([("INFO", "cpu")] * 20)
    assert browser.frame(after=3)["commands"][0]["command"] == "info"
    assert browser.request("/api/slowlog").json[0]["command"] == "INFO cpu"


def test_the_start_time_is_not_reported_as_a_snapshot(dashboard: Dashboard) -> None:
    server, browser = dashboard
    assert not browser.frame()["saving"]["has_saved"]
    with server.client() as client:
        assert client.call("SAVE") == b"+OK\r\n"
    assert browser.frame(after=3)["saving"]["has_saved"]


def test_every_series_has_values_for_every_shard(dashboard: Dashboard) -> None:
    server, browser = dashboard
    with server.client() as client:
        client.pipeline([("SET", f"key:{number}", "x") for number in range(100)])
    browser.frame(after=3)
    for seconds in RANGES:
        values = browser.request(f"/api/shards/history/{seconds}").json["values"]
        for series in SERIES:
            assert [set(line) != {None} for line in values[series.name]] == [True, True], series
    assert browser.request("/api/shards/history/7").status == 404
    assert browser.request("/api/shards/history/300?since=x").status == 400
    assert Browser(browser.port).request("/api/shards/history/300").status == 401


def test_the_headline_latency_is_that_of_whole_transactions(dashboard: Dashboard) -> None:
    server, browser = dashboard
    browser.frame(after=2)  # the first frame may precede the first sample
    with server.client() as client:
        client.pipeline([("GET", "a")] * 1000)
        client.call("BLPOP", "a", "b", 0.3)
        client.pipeline([("MULTI",), ("SET", "a", 1), ("SET", "b", 1), ("EXEC",)])
        client.call("SAVE")
        lines = client.call("INFO", "commandlatency").decode().split()
    fields = (line.removeprefix(FIELD).split(":") for line in lines if line.startswith(FIELD))
    histograms = {name: parse_histogram(text) for name, text in fields}
    assert (sum(histograms["get"].values()), sum(histograms["exec"].values())) == (1000, 1)
    assert "save" not in histograms
    for _ in attempts():
        totals = browser.frame(after=2)["totals"]
        if (totals["latency"] or 0) >= max(histograms["exec"]):
            break
    if slowest := totals["slowest_command"]:  # unset if the wait for a shard was longer
        assert totals["latency"] in histograms[slowest]


def test_the_wait_for_a_busy_shard_is_sampled_without_being_counted(dashboard: Dashboard) -> None:
    server, _ = dashboard
    with server.client() as client, server.client() as slow:
        slow.send(encode([b"EVAL", SPIN, b"1", b"a"]))
        for _ in attempts():
            text = client.call("INFO", "commandlatency", "commandstats", "errorstats")
            if int(text.split(b"queue_wait_usec:")[1].split()[0]) >= 300_000:
                break
        assert b"noop" not in text
        assert b"errorstat_" not in text
