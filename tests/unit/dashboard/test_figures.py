"""The stats and alerts that the dashboard derives from INFO."""

from __future__ import annotations

import asyncio
import re
import socket
from array import array
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from dashboard.alerts import Evidence, panel
from dashboard.app import Pages
from dashboard.connection import Target
from dashboard.history import POINTS_MAX, STEP_SECONDS, History, SlotHistory
from dashboard.keys import unescaped
from dashboard.metrics import scrape
from dashboard.panels import readable
from dashboard.stats import InfoSample, grown, merged, percentile, shown, slot_columns
from router.control.info.keys import escaped
from shardctl.diagnosis.checks.catalog import CHECKS, diagnose
from shardctl.diagnosis.checks.reading import Trend
from shardctl.diagnosis.checks.shard_skew import skews
from tests.meta.sources import ROOT

INFO = """redis_version:7.2.6\r
shardis_version:0.10.0\r
run_id:a\r
mem_free:0\r
mem_pressure_level:0\r
mem_refusing_writes:0\r
mem_keys_exceed_limit:0\r
mem_cached:0\r
mem_protected:0\r
compressed_strings:0\r
compressed_strings_stored_bytes:0\r
compressed_strings_plain_bytes:0\r
maxmemory_auto:0\r
cache_databases:\r
process_id:100\r
uptime_in_seconds:3700\r
connected_clients:5\r
maxclients:10000\r
used_memory:{memory}\r
used_memory_human:2.00K\r
used_memory_rss:9000000\r
total_system_memory:90000000\r
maxmemory:{maxmemory}\r
maxmemory_policy:{policy}\r
instantaneous_ops_per_sec:1500\r
keyspace_hits:{hits}\r
keyspace_misses:100\r
evicted_keys:{evicted}\r
rejected_connections:{rejected}\r
rdb_last_bgsave_status:{saved}\r
cmdstat_get:calls={calls},usec={calls},usec_per_call=1.00,rejected_calls=0,failed_calls=0\r
shards:2\r
shard0:state=up,pid=101,epoch=1,restarts=0,slots=8192,keys=3,used_memory=1024,rss=9000,commands={calls},cpu=1.0,connections=0,blocked=0,queued_bytes={queued},unsynced_ms=0,saved_perc=100.00\r
shard1:state={state},pid=102,epoch=2,restarts=1,slots=8192,keys=4,used_memory=1024,rss=9000,commands=7,cpu=0.5,connections=0,blocked=0,queued_bytes=0,unsynced_ms=0,saved_perc=100.00\r
workers:1\r
worker0:state=up,pid=103,epoch=1,restarts=0,connections=5,rss=9000,commands=3,cpu=0.25\r
router:state=up,pid=100,rss=9000,commands=2,cpu=0.125000\r
slots_0-8191:shard=0\r
slots_8192-16383:shard=1\r
shard0_latency_usec:1.023=10,2.047={calls}\r
shard1_latency_usec:\r
"""
QUIET: dict[str, Any] = {
    "memory": 1000,
    "maxmemory": 0,
    "policy": "noeviction",
    "hits": 100,
    "evicted": 0,
    "rejected": 0,
    "saved": "ok",
    "calls": 1000,
    "queued": 0,
    "state": "up",
}


def look(at: float = 0.0, **changes: Any) -> InfoSample:
    found = InfoSample.of(INFO.format(**{**QUIET, **changes}))
    found.at = found.status.taken = at
    return found


def alerts(now: InfoSample, before: InfoSample) -> list[dict[str, str]]:
    evidence = Evidence()
    evidence.trend = Trend(before.info, now.at - before.at, 0)
    return panel(diagnose(evidence.reading(now)))["alerts"]


def warnings(**changes: Any) -> dict[str, str]:
    """Return {alert name: level} for an INFO sample with `changes`, 60 s after a normal sample."""
    before, now = look(0.0), look(60.0, **changes)
    return {alert["name"]: alert["level"] for alert in alerts(now, before)}


def test_rates_and_percentiles_are_those_between_two_looks() -> None:
    before, now = look(0.0), look(2.0, calls=3000, hits=500)
    frame = shown(now, before, before, {"latency_percentiles_usec_get": "p50=1.5,p99=9.0"})
    assert frame["shards"][0]["ops"] == 1000
    assert frame["shards"][0]["p99"] == 2.047
    assert frame["shards"][1]["p99"] is None
    assert frame["totals"]["hits"] == 100.0
    assert frame["commands"][0]["command"] == "get"
    assert (frame["commands"][0]["calls_per_second"], frame["commands"][0]["p99"]) == (1000, 9.0)
    assert frame["owners"] == [[0, 8191, 0], [8192, 16383, 1]]


@pytest.mark.parametrize(
    ("age", "since", "level", "text"),
    [
        (3599, 60, "critical", "writes since 1970-01-01 00:01:00 UTC"),
        (3600, 0, "advice", "writes that were missing from the AOF"),
    ],
)
def test_lost_writes_are_an_alert_for_an_hour(age, since, level, text) -> None:
    now = look(100.0 + age)
    now.info |= {"client_pause_seconds": "0", "data_losses": "1", "last_data_loss_time": "100"}
    now.info["last_data_loss_since"] = str(since)
    found = panel(diagnose(Evidence().reading(now)))
    (loss,) = (one for one in found["alerts"] + found["advice"] if one["name"] == "data_loss")
    assert loss["level"] == level
    assert loss["text"].startswith("A shard crashed at 1970-01-01 00:01:40 UTC")
    assert loss["text"].endswith(text)


def test_calls_that_are_not_timed_show_no_times() -> None:
    before, now, name = look(0.0), look(2.0), "multi"
    now.status.commands[name] = {"calls": 1000, "usec": 0}
    frame = shown(now, before, before, {f"latency_percentiles_usec_{name}": "p50=34000.0"})
    assert frame["commands"] == [
        {"command": name, "calls_per_second": 500, "microseconds_per_call": None}
    ]


def test_a_percentile_is_the_step_that_so_many_calls_did_not_exceed() -> None:
    histogram = {1.0: 50, 10.0: 49, 100.0: 1}
    assert [percentile(histogram, percent) for percent in (50, 51, 99, 99.9)] == [1, 10, 10, 100]
    assert percentile({}, 99) is None
    assert merged([histogram, {1.0: 1}])[1.0] == 51


def test_a_histogram_that_was_reset_counts_from_its_new_start() -> None:
    assert grown({1.0: 7, 2.0: 5}, {1.0: 7, 2.0: 1}) == {2.0: 4}
    assert grown({1.0: 3}, {1.0: 7}) == {1.0: 3}


def test_skew_is_called_out_from_1_4_of_the_mean_on() -> None:
    def shards(*ops: float | None) -> list[dict[str, Any]]:
        return [{"ops": value, "memory": 0, "keys": 0} for value in ops]

    assert skews(shards(1390, 610)) == {}
    assert skews(shards(600, 1400)) == {"ops": {"ratio": 1.4, "shard": 1}}
    assert skews(shards(9, 0)) == {}, "too few to mean anything"
    assert skews(shards(1000)) == {}
    assert skews(shards(1000, None)) == {}, "one has just been restarted"


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, {}),
        ({"state": "busy"}, {"processes": "warning"}),
        ({"state": "down"}, {"processes": "critical"}),
        ({"memory": 850, "maxmemory": 1000}, {"memory": "warning"}),
        ({"memory": 990, "maxmemory": 1000}, {"memory": "critical"}),
        ({"memory": 990, "maxmemory": 1000, "policy": "allkeys-lru"}, {}),
        ({"rejected": 3}, {"rejected": "warning"}),
        ({"evicted": 600}, {}),
        ({"saved": "err"}, {"snapshot": "critical"}),
        ({"queued": 20 << 20}, {"queue": "warning"}),
    ],
)
def test_a_figure_beyond_its_limit_is_told(
    changes: dict[str, Any], expected: dict[str, str]
) -> None:
    assert warnings(**changes) == expected


def test_the_skew_alert_names_the_shard_and_what_is_skewed() -> None:
    now = look()
    now.status.shards[0].update(ops_per_second=0, cpu_percent=0)
    now.status.shards[1].update(ops_per_second=5000, cpu_percent=99)
    (alert,) = alerts(now, now)
    assert alert["text"] == "Shard 1 is saturated, with 2.0 times its share of the commands"


@pytest.mark.parametrize(
    ("other", "state", "text"),
    [
        (10, "up", "Connections are uneven: worker 0 has 40 connections, and worker 1 has 10"),
        (21, "up", None),
        (0, "leaving", None),
    ],
)
def test_the_spread_alert_compares_the_workers_that_accept(other, state, text) -> None:
    now = look()
    first = now.status.workers[0] | {"connections": 40, "cpu_percent": 99}
    now.status.workers[:] = first, first | {"index": 1, "connections": other, "state": state}
    assert [one["text"] for one in alerts(now, now)] == ([text] if text else [])


def test_the_page_of_the_documentation_has_every_rule_with_its_limits() -> None:
    page = (ROOT / "docs/reference/metrics.md").read_text().partition("## Health checks")[2]
    rows = dict(re.findall(r"^\| `(\w+)` \|[^|]*\| ([^|]+ \| [^|]+) \|$", page, re.MULTILINE))
    expected = {x.name: "{:g} | {:g}".format(*x.limits) if x.limits else "- | -" for x in CHECKS}
    assert rows == expected


def test_history_has_a_point_for_each_ten_seconds_of_the_last_hour() -> None:
    totals = dict.fromkeys(("ops", "memory", "clients", "cpu", "received", "sent"), 0.0)
    history = History()
    for second in range((POINTS_MAX + 5) * STEP_SECONDS):
        point = history.add(float(second), {**totals, "ops": float(second), "p99": second}, second)
    assert point["time"] == (POINTS_MAX + 4) * STEP_SECONDS
    assert point["ops"] == pytest.approx(point["time"] + 4.5), "the mean of its looks"
    assert point["p99"] == point["time"] + 9, "the highest of them"
    columns = history.columns()
    assert {len(column) for column in columns.values()} == {POINTS_MAX}
    assert columns["time"][0] == 5 * STEP_SECONDS
    assert history.restarts == (POINTS_MAX - 1) * STEP_SECONDS


def test_slots_are_three_arrays() -> None:
    text = (
        "# Slotstats\r\nslot_0:keys=2,memory=90,ops_per_sec=0.0\r\n"
        "slot_16383:keys=1,memory=7,ops_per_sec=1.5\r\n"
    )
    columns = slot_columns(text)
    assert [len(column) for column in columns] == [16384] * 3
    assert [column[0] for column in columns] == [2, 90, 0]
    assert [column[16383] for column in columns] == [1, 7, 1.5]


def test_the_history_of_slots_has_a_row_for_each_minute() -> None:
    history = SlotHistory()
    for at, operations in ((0, 99.0), (61, 2.0), (119, 4.0), (60 * 60, 1.0)):
        column = array("f", [operations] * 16384)
        history.add(at, [column, column, column])
    rows = memoryview(history.rows(60 * 60 + 5, 2)).cast("f")
    found = [rows[at : at + 3].tolist() for at in range(0, len(rows), 1 + 512)]
    assert found[0] == [59, 32 * 3, 32 * 3], "the mean of its looks; the first one is too old"
    assert found[1:] == [[ago, 32, 32] for ago in (2, 1, 0)], "those that nobody has looked at"


def test_a_slot_that_is_told_twice_is_added_up() -> None:
    line = "slot_3:keys={},memory=90,ops_per_sec=0.5\r\n"
    assert slot_columns(line.format(2) + line.format(0))[0][3] == 2


def test_shards_that_were_added_are_shown_at_once() -> None:
    now, before = look(2.0), look(0.0)
    before.histograms.pop()
    before.status.shards.pop()
    frame = shown(now, before, before, {})
    assert [(shard["index"], shard["ops"]) for shard in frame["shards"]] == [(0, 0), (1, None)]


def test_keys_are_read_as_info_writes_them() -> None:
    for key in (b"plain", b"\\x41", b"\xff\\", "é".encode()):
        assert unescaped(escaped(key)) == key


def test_a_server_that_does_not_answer_is_down() -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))  # bound but not listening
        text = asyncio.run(scrape(Target(port=taken.getsockname()[1]), None)).decode()
    assert "redis_up 0.0" in text
    assert "redis_exporter_last_scrape_error{" in text


def test_bytes_that_are_no_text_stay_readable() -> None:
    assert readable("<b>é</b>".encode()) == "<b>é</b>"
    assert readable(b"\xff\x00") == "\\xff\\x00"
    assert readable(b"x" * 500).endswith("... (100 more)")


def test_the_health_check_fails_on_a_damaged_server() -> None:
    damaged = InfoSample.of(INFO.format(**QUIET) + "damaged:1\r\ndamaged_reason:shard-1\r\n")
    app: Any = SimpleNamespace(sampler=SimpleNamespace(look=damaged, refresh=AsyncMock()))
    response = asyncio.run(Pages.health(app, Mock()))
    assert (response.status_code, response.body) == (503, b'{"status":"damaged","down":[]}')
