"""Tests shardctl migrate from real servers.

Also tests how status, doctor and the metrics report the replication link that it sets up.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from shardctl.migrate import sync as migrate_sync
from shardctl.migrate.servers import MigrationError, Source
from tests.support.browsing import Browser
from tests.support.datasets import ask, contents, fill
from tests.support.migrations import AT_ONCE, PATIENCE_SECONDS, migrate, run, shardctl
from tests.support.patience import until
from tests.support.replicas import crash
from tests.support.servers import Configuration, Oracle, Server, Shardis, free_port

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]


@pytest.fixture
def release() -> str:
    return "redis72"


@pytest.fixture
def source(release: str) -> Iterator[Server]:
    is_ours = release == "shardis"
    server = Shardis(Configuration(extra=AT_ONCE)) if is_ours else Oracle(*AT_ONCE, release=release)
    server.start()
    yield server
    server.kill()


@pytest.fixture(scope="module")
def running() -> Iterator[Shardis]:
    server = Shardis(Configuration(shards=3, extra=("--appendonly", "yes")))
    server.start()
    yield server
    server.stop()


@pytest.fixture
def target(running: Shardis, source: Server) -> Iterator[Shardis]:
    yield running
    for line in (
        "REPLICAOF NO ONE",
        "FLUSHALL",
        "FUNCTION FLUSH",
        "CONFIG SET replica-read-only yes",
    ):
        run(running, line)


@pytest.mark.parametrize("release", ["redis8", "valkey9"])
def test_all_types_arrive_by_full_sync_and_by_the_stream(
    source: Server, target: Shardis, release: str
) -> None:
    fill(source, release, 1)
    assert "remains a replica" in migrate(source, target, answer="n\n")
    fill(source, release, 2)
    assert "Done." in migrate(source, target, answer="y\n")
    assert "sync_full:1\r" in source.info("stats")
    assert contents(target) == contents(source)
    run(target, "DEBUG LOADAOF")
    assert contents(target) == contents(source)


@pytest.mark.parametrize("release", ["redis72"])
def test_the_target_expects_no_replicas_afterwards(source: Server, target: Shardis) -> None:
    run(source, "MSET a 1 b 2")
    migrate(source, target, "--yes")
    run(target, "CONFIG SET appendonly no")
    assert run(target, "SAVE") == b"OK"
    crash(target, "shard1")
    assert "shardis_health:ok" in target.info("server")
    assert until(lambda: run(target, "MGET a b") == [b"1", b"2"], PATIENCE_SECONDS)


@pytest.mark.parametrize(
    "release", ["redis72", pytest.param("shardis", marks=pytest.mark.distributed)]
)
def test_no_acknowledged_write_is_lost(source: Server, target: Shardis) -> None:
    failed = threading.Event()

    def write(key: str) -> int:
        acknowledged = 0
        with source.client(2 * PATIENCE_SECONDS) as client:
            while (reply := client.call("INCR", key))[:1] == b":" and not failed.wait(0.001):
                acknowledged += 1
        assert reply.startswith(b"-NOREPLICAS")
        return acknowledged

    run(source, "ACL SETUSER mover on >secret ~* &* +@all")
    with ThreadPoolExecutor() as pool:
        writers = {key: pool.submit(write, key) for key in "abc"}
        try:
            until(lambda: int(run(source, "DBSIZE")) == len(writers), PATIENCE_SECONDS)
            login = ("--from-user=mover", "--from-password=secret")
            report = json.loads(migrate(source, target, *login, "--yes", "--json"))
            for key, writer in writers.items():
                assert writer.result(PATIENCE_SECONDS) + 1 == int(run(target, f"INCR {key}"))
        finally:
            failed.set()
    assert (report["stage"], report["keys"]) == ("done", 3)
    assert run(target, "CONFIG GET masterauth")[1] == b""
    run(source, report["undo"])
    assert run(source, "SET a 1") == b"OK"


@pytest.mark.parametrize("release", ["redis8"])
def test_failed_checks_change_nothing(source: Server, target: Shardis) -> None:
    run(source, "ARSET odd 0 x")
    run(target, "SET mine 1")
    output = migrate(source, target, "--yes", code=1)
    for reason in ("'odd' in database 0 has the unsupported type array", "not empty", "ARSET"):
        assert reason in output
    assert "the same server" in migrate(target, target, "--yes", "--force", code=1)
    assert "Source 127.0.0.1" in migrate(source, target, "--from-password=wrong", code=1)
    assert (run(target, "ROLE")[0], run(target, "KEYS *")) == (b"master", [b"mine"])


@pytest.mark.parametrize(("version", "code"), [("6.2.0", 1), ("6.2.6", 1), ("6.2.7", 0)])
def test_a_source_whose_scripts_cannot_be_fenced_is_refused(
    source: Server, target: Shardis, monkeypatch: pytest.MonkeyPatch, version: str, code: int
) -> None:
    real_info = Source.info

    def info(server: Source, *sections: str) -> dict[str, str]:
        fields = real_info(server, *sections)
        return fields | {"redis_version": version} if "redis_version" in fields else fields

    monkeypatch.setattr(Source, "info", info)
    output = migrate(source, target, "--yes", code=code)
    assert ("ignore min-replicas-to-write" in output) == bool(code)
    assert f"sync_full:{1 - code}\r" in source.info("stats")


@pytest.mark.parametrize("release", ["redis8", "valkey9"])
def test_a_password_that_the_target_lacks_is_reported(source: Server, target: Shardis) -> None:
    assert "other passwords" not in migrate(source, target, "--check")
    run(source, "CONFIG SET requirepass secret")
    assert "other passwords" in migrate(source, target, "--check", "--from-password=secret")


@pytest.mark.parametrize("release", ["redis8"])
def test_the_check_names_the_writes_that_would_stop_the_link(
    source: Server, target: Shardis
) -> None:
    for line in ("ARSET odd 0 x", "ARGET odd 0", "DEL odd", "SET k v"):
        run(source, line)
    warning = "would stop the replication link: ARSET."
    assert warning in " ".join(migrate(source, target, "--check").split())
    for option in ("--mode=scan", "--skip-unsupported"):
        assert "would stop" not in " ".join(migrate(source, target, "--check", option).split())


@pytest.mark.parametrize("release", ["redis8"])
def test_a_sync_of_unsupported_data_keeps_the_old_data(source: Server, target: Shardis) -> None:
    run(source, "ARSET odd 0 x")
    run(target, "SET mine 1")
    run(target, f"REPLICAOF 127.0.0.1 {source.port}")
    reason = "Key 'odd' holds an array"
    until(lambda: reason in target.info("replication"), PATIENCE_SECONDS)
    run(target, "REPLICAOF NO ONE")
    assert run(target, "KEYS *") == [b"mine"]


@pytest.mark.parametrize(
    ("release", "command"),
    [("redis8", "ARSET odd 0 x"), ("valkey9", "GEOSEARCHSTORE odd g BYPOLYGON 3 0 0 0 5 5 0")],
)
def test_an_unsupported_write_stops_the_link(source: Server, target: Shardis, command: str) -> None:
    run(source, "GEOADD g 1 1 m")
    migrate(source, target, "--json")
    run(source, command)
    until(lambda: "master_link_stopped:1" in target.info("replication"), PATIENCE_SECONDS)
    assert command.split()[0] in target.info("replication").upper()


@pytest.mark.parametrize("release", ["redis8", "valkey9"])
def test_expired_data_that_the_source_still_holds_is_no_difference(
    source: Server, target: Shardis
) -> None:
    run(source, "DEBUG SET-ACTIVE-EXPIRE 0")
    for line in (
        "HSET part kept 1",
        *(f"HSETEX {key} PX 5 FIELDS 1 f v" for key in ("part", "all")),
    ):
        run(source, line)
    for key in ("string", "clock"):
        run(source, f"SET {key} 1 PX 5")
    until(lambda: run(source, "TYPE clock") == b"none", PATIENCE_SECONDS)
    assert "Done." in migrate(source, target, "--yes")


def test_values_that_are_too_large_to_compare_are_named(source: Server, target: Shardis) -> None:
    for name, extra in (("whole", 0), ("cut", 1)):
        run(source, f"SETRANGE {name}-string {65535 + extra} x")
        for command in ("RPUSH", "SADD"):
            run(source, f"{command} {name}-{command} {' '.join(map(str, range(1000 + extra)))}")
    report = json.loads(migrate(source, target, "--json"))
    names = {one["key"] for one in report["partly_compared_keys"]}
    assert names == {"cut-string", "cut-RPUSH", "cut-SADD"}


def test_a_difference_prevents_the_cutover(source: Server, target: Shardis) -> None:
    run(source, "HSET h f v")
    migrate(source, target, "--json")
    run(target, "CONFIG SET replica-read-only no")
    for change, reason in (("SET extra 1", "and 2 on the target"), ("HSET h f w", "key 'h'")):
        run(target, change)
        assert reason in migrate(source, target, "--yes", code=1)
        assert run(target, "ROLE")[0] == b"slave"
        assert int(run(source, "DEL missing")) == 0  # the source still accepts writes


def test_a_failure_after_the_fence_lifts_it(
    source: Server, target: Shardis, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_once_fenced(*_: object) -> None:
        if run(source, "CONFIG GET min-replicas-to-write")[1] != b"0":
            raise MigrationError("The replication link broke.")

    monkeypatch.setattr(migrate_sync, "catch_up", fail_once_fenced)
    assert "link broke" in migrate(source, target, "--yes", code=1)
    assert (run(source, "SET a 1"), run(target, "ROLE")[0]) == (b"OK", b"slave")


def test_status_doctor_and_metrics_follow_the_link(source: Server, target: Shardis) -> None:
    port = free_port()
    run(target, f"CONFIG SET dashboard-port {port}")
    migrate(source, target, "--json")
    browser = Browser(port).wait()
    metric = f'redis_master_link_up{{master_host="127.0.0.1",master_port="{source.port}"}}'
    until(lambda: f"{metric} 1.0" in browser.request("/metrics").body.decode(), 60)
    shown = json.loads(shardctl(target, "status", "--json", "--sample=0").output)["replication"]
    assert (shown["role"], shown["link"]["state"]) == ("replica", "up")
    with target.client() as client:
        assert client.call("SET", "a", 1).startswith(b"-READONLY")
        ask(client, "CLIENT", "CAPA", "redirect")
        assert client.call("SET", "a", 1) == b"-REDIRECT 127.0.0.1:%d\r\n" % source.port
    source.kill()
    until(lambda: f"{metric} 0.0" in browser.request("/metrics").body.decode(), 60)
    assert "link down" in shardctl(target, "doctor", code=1).output
    run(target, "CONFIG SET dashboard-port 0")
