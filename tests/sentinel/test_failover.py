"""Tests failover with real processes: our sentinels and Redis's, monitoring Redis servers."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.sentinel.fleet import Fleet, Process
from tests.support import certificates
from tests.support.resp_client import RespClient
from tests.support.servers import free_ports

pytestmark = pytest.mark.extended


@pytest.fixture
def fleet() -> Iterator[Fleet]:
    with Fleet() as fleet:
        yield fleet


def crash_primary(primary: Process, sentinels: list[Process]) -> None:
    """Kill the primary, and then shorten the sentinels' timeouts so that they fail over quickly.

    With short timeouts from the beginning, a slow start could cause a failover.
    """
    primary.crash()
    for one in sentinels:
        assert (
            one.ask("SENTINEL SET main down-after-milliseconds 1000 failover-timeout 3000") == "OK"
        )


@pytest.mark.parametrize(("leading", "voting"), [("ours", "theirs"), ("theirs", "ours")])
def test_a_mixed_group_fails_over_under_a_client(fleet: Fleet, leading: str, voting: str) -> None:
    primary = fleet.add("redis")
    fleet.ready()
    follow = f"replicaof 127.0.0.1 {primary.port}"
    best, other = fleet.add("redis", follow), fleet.add("redis", follow, "replica-priority 0")
    # Only the first sentinel can reach its quorum, and it needs both of the others to do so.
    sentinels = [
        fleet.add(kind, f"sentinel monitor main 127.0.0.1 {primary.port} {quorum}")
        for kind, quorum in ((leading, 3), (voting, 4), (voting, 4))
    ]
    fleet.ready()
    fleet.until(
        lambda: all(s.healthy("replicas") == s.healthy("sentinels") == 2 for s in sentinels)
    )
    discovery = redis.Sentinel([("127.0.0.1", s.port) for s in sentinels if s.kind == "ours"])
    for connection in discovery.sentinels:
        fleet.callback(connection.close)
    client = discovery.master_for("main", socket_timeout=60, retry=Retry(NoBackoff(), 0))
    fleet.callback(client.connection_pool.disconnect)
    assert {port for _, port in discovery.discover_slaves("main")} == {best.port, other.port}
    client.sadd("set", "before")
    fleet.until(lambda: best.ask("SCARD set") == "1")

    def write() -> bool:
        with contextlib.suppress(redis.ConnectionError):
            client.sadd("set", "after")
            return client.smembers("set") == {b"before", b"after"}
        return False

    crash_primary(primary, sentinels)
    fleet.until(write)
    fleet.until(lambda: {one.primary_port() for one in sentinels} == {best.port})
    assert "+elected-leader" in sentinels[0].log(1000)
    primary.start(wait=False)
    fleet.until(lambda: primary.ask("SCARD set") == other.ask("SCARD set") == "2")

    # The other implementation loads the leader's config file, with no peer running to learn from.
    leader, id = sentinels[0], sentinels[0].ask("SENTINEL MYID")
    for process in fleet.processes:
        process.crash()
    leader.kind = voting
    leader.start(wait=False)
    fleet.ready()
    assert (leader.ask("SENTINEL MYID"), leader.primary_port()) == (id, best.port)
    assert "slaves=2,sentinels=3" in leader.ask("INFO sentinel")


@pytest.mark.skipif(not certificates.HAS_OPENSSL, reason="needs openssl")
def test_a_failover_with_tls_passwords_hostnames_and_scripts(fleet: Fleet, tmp_path: Path) -> None:
    files, first = certificates.certificates(), free_ports(4)
    ports = itertools.count(first)
    script = tmp_path / "script"
    script.write_text(f'#!/bin/sh\necho "$@" >> {tmp_path}/calls\n')
    script.chmod(0o755)

    def add(kind: str, *lines: str) -> Process:
        return fleet.add(
            kind,
            *(f"tls-port {next(ports)}", "tls-replication yes", f"tls-ca-cert-file {files.ca_crt}"),
            *(f"tls-cert-file {files.server_crt}", f"tls-key-file {files.server_key}", *lines),
            password="secret",
        )

    server = (
        *("masterauth secret", "replica-announce-ip localhost", "rename-command SLAVEOF FOLLOW"),
        "user watcher on >word &* +@all",
    )
    primary = add("redis", *server)
    fleet.ready()
    add("redis", *server, f"replicaof 127.0.0.1 {first}")
    options = (
        *("resolve-hostnames yes", "announce-hostnames yes", f"monitor main localhost {first} 2"),
        *("auth-user main watcher", "auth-pass main word", "rename-command main slaveof FOLLOW"),
        f"client-reconfig-script main {script}",
    )
    pair = [add("ours", *(f"sentinel {option}" for option in options)) for _ in range(2)]
    fleet.ready()
    fleet.until(lambda: all(one.healthy("replicas") and one.healthy("sentinels") for one in pair))
    pair[1].ask("SENTINEL SET main quorum 3")  # to avoid a split vote
    with RespClient(first + 2, timeout=120, tls=certificates.client_context("client")) as client:
        assert client.call("SENTINEL", "MASTERS").startswith(b"-NOAUTH")
        pair[0].ask("ACL SETUSER app on >app +subscribe &+switch-master")
        client.call("AUTH", "app", "app")
        assert client.call("SENTINEL", "FAILOVER", "main").startswith(b"-NOPERM")
        assert "sentinel|failover" in pair[0].ask("ACL LOG")[0]
        client.call("SUBSCRIBE", "+switch-master")
        crash_primary(primary, pair)
        change = f"localhost {first} localhost {first + 1}"
        assert change.encode() in client.read_reply()
    calls = {f"main {role} start {change}" for role in ("leader", "observer")}
    fleet.until(lambda: set((tmp_path / "calls").read_text().splitlines()) == calls)
    assert "Traceback" not in pair[0].log(1000)
    pair[0].stop()


def test_a_damaged_file_stops_the_start_and_is_left_alone(fleet: Fleet) -> None:
    sentinel = fleet.add("ours", "sentinel current-epoch 1x")
    fleet.until(lambda: sentinel.ended)
    assert sentinel.process is not None
    assert sentinel.process.returncode == 1
    assert "at line 3\n>>> 'sentinel current-epoch 1x'" in sentinel.log()
    assert "myid" not in sentinel.file.read_text()
