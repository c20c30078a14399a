"""Tests `shardctl assess` and `shardctl migrate --check` against real servers."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from random import Random

import pytest

from shardctl.common.client import Target
from shardctl.migrate import surprises
from shardctl.migrate.compression import data_bytes
from shardctl.migrate.servers import Server
from tests.support.migrations import migrate
from tests.support.replicas import info
from tests.support.servers import Oracle
from tests.support.shardctl import shardctl

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

ADD_JOB = "redis.call('SET', 'q:job:' .. redis.call('INCR', KEYS[1]), ARGV[1])"


@pytest.fixture
def start_source():
    started = []

    def start(*options, release="redis72"):
        started.append(Oracle(*options, release=release))
        started[-1].start()
        return started[-1]

    yield start
    for server in started:
        server.kill()


def test_a_running_server_is_sampled_after_a_warning(start_source):
    source = start_source(release="redis8")
    words = "assess", f"--from=127.0.0.1:{source.port}", "--seconds=0.3", "--json"
    with source.client() as client, ThreadPoolExecutor() as pool:
        client.call("ARSET", "array", 0, "x")
        running = pool.submit(shardctl, None, *words)
        while not running.done():
            client.pipeline([("MULTI",), ("EVAL", ADD_JOB, 1, "q:id", 'se"cret\xff\n'), ("EXEC",)])
        assert b"cmd=monitor" not in client.call("CLIENT", "LIST")
    done = running.result()
    found = json.loads(done.stdout)
    assert "MONITOR can halve" in done.stderr
    assert "cret" not in done.stdout
    assert (done.returncode, found["unsupported_commands"]) == (1, {"ARSET": 1})
    assert (found["malformed_lines"], found["key_groups"]) == (0, ["key-group q: 1"])
    assert found["cross_shard_percent"]["dependent"] > 60


def test_an_idle_server_fails_only_for_the_commands_in_its_stats(start_source):
    source = start_source(release="redis8")
    assert shardctl(source, "assess", "--seconds=0.1").returncode == 5
    with source.client() as client:
        client.call("ARSET", "array", 0, "x")
    done = shardctl(source, "assess", "--seconds=0.1")
    assert (done.returncode, done.stderr.splitlines()[-1]) == (1, "Unsupported commands: ARSET")


def test_a_server_without_monitor_gives_its_error(start_source):
    done = shardctl(start_source("--rename-command", "MONITOR", ""), "assess")
    assert done.returncode == 4
    assert "unknown command 'MONITOR'" in done.stderr


@pytest.mark.parametrize("release", ["redis72", "redis8", "valkey9"])
def test_a_source_with_default_settings_has_no_surprises(start_source, shardis, release):
    ports = start_source(release=release).port, shardis.port
    source, target = (Server(Target(port=port)) for port in ports)
    with closing(source), closing(target):
        assert list(surprises.findings([source], target)) == []


def test_the_check_names_what_the_target_lacks(start_source, shardis):
    source = start_source(
        *("--rename-command", "FLUSHALL", "", "--rename-command", "KEYS", "hidden-name"),
        *("--databases", "64", "--proto-max-bulk-len", "1gb"),
        *("--client-output-buffer-limit", "pubsub 0 0 0"),
    )
    with source.client() as client:
        client.call("SCRIPT", "LOAD", "return 1")
    text = " ".join(migrate(source, shardis, "--check", "--force").split())
    assert "available on the target: FLUSHALL, KEYS." in text
    assert "hidden-name" not in text
    assert "--databases 64" in text
    assert "proto-max-bulk-len is '1073741824'" in text
    assert "client-output-buffer-limit is" in text
    assert "cached scripts (1)" in text
    assert f"shardctl assess --from 127.0.0.1:{source.port}" in text


@pytest.mark.parametrize("jobs", [0, 100_000])
def test_the_gain_of_compression_does_not_extend_to_long_lists(start_source, own_server, jobs):
    source, ours = start_source(), own_server(extra=("--compress-strings", "yes"))
    job = Random(0).randbytes(100)
    for server in source, ours:
        with server.client(60) as client:
            client.pipeline(("SET", n, (b"<p>%d</p>" % n * 1000)[:8200]) for n in range(3000))
            client.pipeline(("RPUSH", f"jobs{n % 3}", *[job] * 100) for n in range(3 * jobs // 100))
    found = json.loads(shardctl(source, "assess", "--seconds=0.1", "--json").stdout)["compression"]
    truth = data_bytes(info(ours, "memory"))
    if jobs:
        assert found["compressed_bytes"] == pytest.approx(truth, rel=1 / 3)
    else:
        assert found["ratio"] > 10
