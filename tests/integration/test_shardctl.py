"""shardctl as an operator runs it, against a running server."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from shardctl.common.client import Client, Target
from shardctl.common.status import take_status
from shardctl.diagnosis.checks.reading import Trend
from shardctl.diagnosis.checks.refusals import refused as refused_check
from shardctl.diagnosis.doctor import _read as read
from tests.support.patience import until
from tests.support.servers import ROOT, Shardis
from tests.support.shardctl import SECONDS_MAX, as_json, command, shardctl

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]
KEYS = 100


def test_status_shows_every_process(shardis: Shardis) -> None:
    with shardis.client() as client:
        client.pipeline([("SET", f"key:{number}", "x") for number in range(KEYS)])
        status = as_json(shardis, "status", "--sample", "0.2")
    assert status["healthy"] is True
    assert status["process_id"] == status["router"]["pid"] == shardis.pid
    living = set(shardis.pids())
    processes = [status["router"], *status["workers"], *status["shards"]]
    assert {process["pid"] for process in processes} <= living
    assert (len(status["workers"]), len(status["shards"])) == (shardis.configuration.workers, 2)
    assert status["keys"] == sum(shard["keys"] for shard in status["shards"]) == KEYS
    assert sum(shard["slots"] for shard in status["shards"]) == 16384
    assert all(process["rss"] > 1 << 20 and process["cpu"] > 0 for process in processes)
    assert all(process["cpu_percent"] is not None for process in processes)
    assert all(shard["used_memory"] > 0 for shard in status["shards"])
    assert "shard 1" in shardctl(shardis, "status").stdout


def test_top_sees_what_runs_between_two_looks(shardis: Shardis) -> None:
    watching = subprocess.Popen(
        command(shardis, "top", "--json", "-i", "0.3", "-n", "3"),
        cwd=ROOT,
        stdout=subprocess.PIPE,
        text=True,
    )
    with shardis.client() as client, watching:
        while watching.poll() is None:
            client.pipeline([("GET", f"key:{number}") for number in range(KEYS)])
        assert watching.stdout is not None
        looks = [json.loads(line) for line in watching.stdout]
    assert (watching.returncode, len(looks)) == (0, 3)
    for look in looks:
        assert all(shard["ops_per_second"] > 0 for shard in look["shards"])
        assert "get" in [one["command"] for one in look["commands"]]


def test_top_ends_by_an_interrupt(shardis: Shardis) -> None:
    with subprocess.Popen(
        command(shardis, "top", "-i", "0.1", "--json"),
        cwd=ROOT,
        stdout=subprocess.PIPE,
        text=True,
    ) as watching:
        assert watching.stdout is not None
        assert json.loads(watching.stdout.readline())["healthy"] is True
        watching.send_signal(signal.SIGINT)
        watching.communicate(timeout=SECONDS_MAX)
    assert watching.returncode == 0


def test_config_is_read_and_changed(shardis: Shardis) -> None:
    before = as_json(shardis, "config", "get", "hz")["hz"]
    try:
        done = shardctl(shardis, "config", "set", "hz", "17")
        assert (done.returncode, done.stdout) == (0, "")
        assert shardctl(shardis, "config", "get", "hz").stdout == "hz 17\n"
    finally:
        assert shardctl(shardis, "config", "set", "hz", before).returncode == 0
    assert shardctl(shardis, "config", "get", "nosuch*").returncode == 1
    refused = shardctl(shardis, "config", "set", "nosuch", "1")
    assert refused.returncode == 4
    assert "nosuch" in refused.stderr


def test_slots_says_where_keys_live(shardis: Shardis) -> None:
    slots = as_json(shardis, "slots")
    assert (slots["owned"], slots["total"]) == (16384, 16384)
    with shardis.client() as client:
        client.call("SET", "foo", "x")
    (place,) = as_json(shardis, "slots", "foo")
    keys = [shard["keys"] for shard in as_json(shardis, "status", "--sample", "0")["shards"]]
    assert keys[place["shard"]] == 1
    assert sum(keys) == 1


def test_a_wrong_password_is_refused(shardis: Shardis) -> None:
    """shardctl fails if it is given a password for a server that has none.

    Its error message must not reveal the password.
    """
    done = shardctl(shardis, "status", "--password", "secret")
    assert done.returncode == 4
    assert "secret" not in done.stderr


def test_a_stopped_server_is_told_from_a_running_one(
    own_server: Callable[..., Shardis],
) -> None:
    server = own_server(shards=1)
    server.stop()
    assert shardctl(server, "status").returncode == 3


def test_a_shard_that_is_down_is_degraded_not_gone(own_server: Callable[..., Shardis]) -> None:
    """`shardctl status` still lists a shard that is down, and exits with code 1.

    The test kills the shard, and keeps it down by making its snapshot take 1,000 seconds to load.
    """
    server = own_server(shards=2, extra=("--shard-loss-policy", "continue"))
    server.let_shards_crash_alone()
    with Client(Target(port=server.port)) as client:
        client.call("MSET", *(f"{{a}}{number}" for number in range(2000)))
        client.call("SAVE")
        client.call("CONFIG", "SET", "key-load-delay", "1000000")
        os.kill(take_status(client).shards[1]["pid"], signal.SIGKILL)
        until(lambda: take_status(client).shards[1]["state"] == "down", SECONDS_MAX)
    done = shardctl(server, "status", "--sample", "0", "--json")
    assert done.returncode == 1, done
    assert [shard["state"] == "up" for shard in json.loads(done.stdout)["shards"]] == [True, False]


def test_the_doctor_finds_what_a_test_has_done(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=2)
    with server.client() as client:
        client.call("SET", "key", "x")
        client.call("CONFIG", "SET", "slowlog-log-slower-than", "0", "maxmemory", "1mb")
        client.call("GET", "key")
    done = shardctl(server, "doctor")
    assert "Persistence is disabled" in done.stdout, done
    assert "'shardctl slowlog'" in done.stdout
    assert re.search(r"^advice   \d+ commands? w", done.stdout, re.MULTILINE), done
    assert len(as_json(server, "doctor", "--strict", code=1)["findings"]) >= 2


def test_the_doctor_notices_that_every_request_fails(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=1, workers=1)
    with server.client() as client, Client(Target(port=server.port)) as doctor:
        before = read(doctor)
        client.pipeline([("EVALSHA", "0" * 40, 1, "key")] * 50)
        after = read(doctor)
    after.trend = Trend(before.info, 1, None)
    (found,) = refused_check.run(after)
    assert found.what.startswith("50 of 50 requests failed")
    assert "NOSCRIPT" in found.what


@pytest.mark.parametrize(("good", "expected"), [(0, ["50 of 50 SELECTs failed"]), (50, [])])
def test_the_doctor_notices_that_every_select_fails(own_server, good, expected) -> None:
    server = own_server(shards=1, workers=1)
    with server.client() as client, Client(Target(port=server.port)) as doctor:
        before = read(doctor)
        client.pipeline([("SELECT", 99)] * 50 + [("SELECT", 1)] * good + [("GET", "key")] * 200)
        after = read(doctor)
    after.trend = Trend(before.info, 1, None)
    assert [one.what[:23] for one in refused_check.run(after)] == expected


def test_config_diff_accepts_a_maxclients_that_the_start_has_lowered(own_server, tmp_path) -> None:
    def differs(count: int) -> bool:
        (file := tmp_path / "shardis.conf").write_text(f"maxclients {count}\n")
        return "maxclients" in json.loads(shardctl(server, "config", "diff", file, "--json").stdout)

    wanted = 2_000_000_000  # above any open file limit
    server = own_server(shards=1, workers=1, extra=("--maxclients", str(wanted)))
    assert (differs(wanted), differs(100)) == (False, True)
    assert shardctl(server, "config", "set", "maxclients", "100").returncode == 0
    assert (differs(wanted), differs(100)) == (True, False)


def test_config_diff_compares_what_was_requested(
    own_server: Callable[..., Shardis], tmp_path: Path
) -> None:
    def differences(text: str) -> set[str]:
        (file := tmp_path / "shardis.conf").write_text(text)
        found = json.loads(shardctl(server, "config", "diff", file, "--json").stdout)
        return found.keys() & {"maxmemory", "maxmemory-auto", "io-workers", "sched-batch"}

    options = "--maxmemory-auto", "yes", "--sched-batch", "auto"
    server = own_server(shards=1, workers=1, extra=options)
    text = "maxmemory-auto yes\nsched-batch auto\n"
    assert differences(text) == {"io-workers"}
    assert differences(f"{text}io-workers 1\n") == set()
    assert shardctl(server, "config", "set", "maxmemory", "100mb").returncode == 0
    assert differences(f"{text}io-workers 1\n") == {"maxmemory"}


def test_slow_commands_and_latencies_are_those_of_all_processes(shardis: Shardis) -> None:
    with shardis.client() as client:
        client.call("CONFIG", "SET", "slowlog-log-slower-than", "0")
        client.call("SET", "slow-key", b"\xff'%*")
        client.call("CONFIG", "SET", "slowlog-log-slower-than", "-1")
        try:
            assert "slow-key" in shardctl(shardis, "slowlog").stdout
            slow = as_json(shardis, "slowlog", "--reset")
            assert ["SET", "slow-key"] in [one["words"][:2] for one in slow]
            assert as_json(shardis, "slowlog") == []
        finally:
            client.call("CONFIG", "SET", "slowlog-log-slower-than", "10000")
    figures = as_json(shardis, "latency", "--pings", "10", "--count", "500")
    assert "set" in [one["command"] for one in figures["commands"]]
    assert "round trip" in shardctl(shardis, "latency").stdout


def test_clients_are_shown_and_killed(shardis: Shardis) -> None:
    with shardis.client() as client, shardis.client() as other:
        client.call("CLIENT", "SETNAME", "victim")
        assert other.call("PING") == b"+PONG\r\n"
        (one,) = as_json(shardis, "clients", "--name", "victim", "--kill", "--yes")
        assert one["name"] == "victim"
        client.read_to_end()
        assert other.call("PING") == b"+PONG\r\n"
    assert shardctl(shardis, "clients", "--name", "victim").returncode == 1


def test_the_largest_keys_are_found_in_all_databases(shardis: Shardis) -> None:
    with shardis.client() as client:
        client.pipeline([("SET", f"small:{number}", "x") for number in range(1500)])
        client.call("SET", b"large\xff", b"x" * 50_000)
        client.call("SELECT", 3)
        client.call("RPUSH", "list", *(b"x" * 100 for _ in range(1000)))
    done = as_json(shardis, "bigkeys", "-n", "2")
    assert [(one["key"], one["database"], one["length"]) for one in done["keys"]] == [
        ("list", 3, 1000),
        ("large\\xff", 0, 50_000),
    ]
    assert done["types"]["string"]["keys"] == 1501
    assert "large" in shardctl(shardis, "bigkeys", "--match", "large*").stdout


def test_the_shards_know_hot_and_big_keys(shardis: Shardis) -> None:
    with shardis.client() as client:
        client.call("SET", "large", "x" * 50_000)
        client.pipeline([("SADD", "many", number) for number in range(1000)])
        done = as_json(shardis, "big", "-n", "1")
        assert done["checked_percent"] == 100
        assert done["keys"][0]["key"] == "large"
        assert as_json(shardis, "big", "--by", "length")["keys"][0]["length"] == 1000
        client.pipeline([("SISMEMBER", "many", number) for number in range(1000)])
        (hot,) = as_json(shardis, "hot", "-n", "1")
    assert hot["key"] == "many"
    assert "many" in shardctl(shardis, "hot").stdout


def test_a_changed_directive_is_a_difference(shardis: Shardis) -> None:
    with shardis.client() as client:
        client.call("CONFIG", "SET", "latency-monitor-threshold", "77")
        try:
            shown = shardctl(shardis, "config", "diff").stdout
        finally:
            client.call("CONFIG", "SET", "latency-monitor-threshold", "0")
    assert "latency-monitor-threshold 77  # 0\n" in shown


@pytest.mark.parametrize("shards", [1, 3])
def test_a_shard_port_names_the_main_port(own_server, shards: int) -> None:
    server = own_server(shards=shards, extra=("--cluster-enabled", "yes"))
    done = shardctl(server.node(shards - 1), "status")
    assert done.returncode != 0
    assert f"shard {shards - 1}; use the server's main port, {server.port}" in done.stderr
