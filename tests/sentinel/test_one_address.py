"""Tests failovers as seen by a plain redis-py client behind a load balancer.

The servers, sentinels and load balancer are those of `shardctl demo ha`.
"""

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from click.testing import CliRunner
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from shardctl.lifecycle import demo as demos
from shardctl.lifecycle.demo import GROUP, HOST, Demo, start_ha
from shardctl.lifecycle.failover import failover
from tests.support import processes
from tests.support.patience import attempts
from tests.support.servers import ROOT, free_ports

PATIENCE_SECONDS = 120
HAPROXY = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")


def connect(port):
    """Return a client that retries after a lost connection, but raises on an error reply."""
    retry = Retry(ConstantBackoff(0.05), 200)
    return redis.Redis(HOST, port, retry=retry, socket_timeout=PATIENCE_SECONDS)


@contextlib.contextmanager
def writing(port, key):
    """Keep adding members to the Redis set `key` in the background, until the block ends.

    Yield a Python set that collects the members whose SADD was acknowledged.
    """
    acknowledged, stop = set(), threading.Event()

    def write(number):
        with connect(port) as client:
            while not stop.wait(0.02):
                number += 3
                client.sadd(key, number)
                acknowledged.add(b"%d" % number)
            client.ping()

    with ThreadPoolExecutor() as pool:
        # Three clients, so that the load balancer starts with one on each server.
        writers = [pool.submit(write, number) for number in range(3)]
        try:
            yield acknowledged
        finally:
            stop.set()
        for writer in writers:
            writer.result()


def settled_primary(demo):
    """Return the primary, once all sentinels agree on it and see two healthy replicas."""
    for server in demo.supervised:
        demo.wait_for(server, ("INFO", "replication"), "sentinel_state:ready")
    for _ in attempts(PATIENCE_SECONDS, "the group did not settle", 0.2):
        ports = []
        for sentinel in demo.members[3:]:
            is_idle = "failover-state" not in sentinel.call("SENTINEL", "MASTER", GROUP)
            for flat in sentinel.call("SENTINEL", "REPLICAS", GROUP):
                one = dict(zip(flat[::2], flat[1::2], strict=True))
                state = one["flags"], one["master-link-status"], one["slave-priority"]
                if is_idle and state == ("slave", "ok", "100"):
                    ports.append(int(one["master-port"]))
        for server in demo.supervised:
            if ports == [server.port] * 6:
                return server


def set_timeouts(demo, down_ms, failover_ms):
    for sentinel in demo.members[3:]:
        options = "down-after-milliseconds", down_ms, "failover-timeout", failover_ms
        sentinel.call("SENTINEL", "SET", GROUP, *options)
        sentinel.call("SENTINEL", "DEBUG", "tilt-trigger", 600_000, "tilt-period", 1)
        demo.wait_for(sentinel, ("INFO", "sentinel"), "sentinel_tilt:0")


@pytest.fixture
def demo(tmp_path, monkeypatch):
    patient = "primary-port-timeout 120", "handover-timeout 120", "health-grace-period 0"
    monkeypatch.setattr(demos, "SERVER", (*demos.SERVER, *patient))
    with contextlib.closing(Demo(tmp_path, free_ports(10))) as running:
        start_ha(running)
        yield running
    logs = "\n".join(member.log.read_text() for member in running.members)
    print(logs)  # pytest shows it after a failure
    assert "Traceback" not in logs


@pytest.mark.distributed
@pytest.mark.safety
def test_no_write_is_lost_in_a_rolling_restart_and_no_confirmed_one_in_a_kill(demo):
    address = demo.first_port + 9
    set_timeouts(demo, 100_000, 100_000)  # a slow machine must not cause an unplanned failover
    with writing(address, "planned") as planned:
        first = settled_primary(demo)
        result = CliRunner().invoke(failover, ["-p", str(first.port), "--timeout", "120"])
        assert result.exit_code == 0, result.output
        assert (
            f"is now {HOST}:{settled_primary(demo).port} (was {HOST}:{first.port})" in result.output
        )
        for server in demo.supervised:
            was_primary = settled_primary(demo) is server
            server.process.terminate()
            assert server.process.wait(PATIENCE_SECONDS) == 0
            assert ("Handed over to" in server.log.read_text()) == was_primary
            demo.restart(server)
        primary = settled_primary(demo)
    with connect(address) as client, writing(address, "unplanned") as unplanned:
        assert planned
        assert client.smembers("planned") == planned
        confirmed = set(unplanned)
        assert client.pipeline(transaction=False).set("last", 1).wait(2, 0).execute() == [True, 2]
        pids = processes.tree(primary.process.pid)
        primary.process.kill()
        primary.process.wait()
        assert not processes.wait_gone(pids, PATIENCE_SECONDS)
        # The primary restarts with no data before the sentinels have noticed its death.
        for path in primary.log.parent.iterdir():
            if path.name not in (primary.log.name, demos.CONFIG):
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        demo.restart(primary)
        demo.wait_for(primary, ("INFO", "replication"), "sentinel_state:asking")
        set_timeouts(demo, 3000, 5000)
        assert client.get("last") == b"1"
        assert client.smembers("planned") == planned
        assert client.smembers("unplanned") >= confirmed
        demo.wait_for(primary, ("GET", "last"), "1")


@pytest.mark.distributed
@pytest.mark.safety
@pytest.mark.skipif(not HAPROXY, reason="haproxy is not installed")
def test_haproxy_with_the_manuals_configuration_follows_a_planned_failover(demo, tmp_path):
    address, config = free_ports(1), tmp_path / "haproxy.cfg"
    manual = (ROOT / "docs/guide/three-servers.md").read_text()
    text = manual.partition("# haproxy.cfg\n")[2].partition("```")[0]
    text, binds = re.subn(r"bind \S+", f"bind {HOST}:{address}", text)
    ports = iter(range(demo.first_port + 6, demo.first_port + 9))
    text, servers = re.subn(r"\w\.example:6380", lambda _: f"{HOST}:{next(ports)}", text)
    assert (binds, servers) == (1, 3)
    config.write_text(text)
    set_timeouts(demo, 100_000, 100_000)
    first = settled_primary(demo)
    with subprocess.Popen([HAPROXY, "-db", "-f", config]) as haproxy, connect(address) as client:
        try:
            assert client.info("server")["process_id"] == first.process.pid
            with writing(address, "key") as acknowledged:
                result = CliRunner().invoke(failover, ["-p", str(first.port), "--timeout", "120"])
                assert result.exit_code == 0, result.output
            assert client.info("server")["process_id"] != first.process.pid
            assert client.set("after", 1)
            assert acknowledged
            assert client.smembers("key") == acknowledged
        finally:
            haproxy.terminate()
