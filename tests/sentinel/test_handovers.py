"""Before a Sentinel group's primary restarts or is upgraded, it fails over to a replica.

This avoids stalling clients. If no failover is possible, an operation that would stall the primary
is refused.
"""

from __future__ import annotations

import contextlib
import os

import pytest
import redis
from click.testing import CliRunner

from shardctl.lifecycle.restart import restart
from shardctl.lifecycle.upgrade import upgrade
from tests.sentinel.recorded_group import Group, connect
from tests.support import processes
from tests.support.replicas import info

pytestmark = [pytest.mark.distributed, pytest.mark.safety]


@pytest.fixture(scope="module")
def group():
    with Group() as group:
        yield group.start(down_ms=100_000)
        for process in group.processes:
            assert "Traceback" not in process.log(100_000)


def run(command, port, *words):
    return CliRunner().invoke(command, [*words, "--grace", "0", "-p", str(port), "--timeout", "60"])


def test_a_restart_hands_over_first(group):
    primary = group.primary()
    with group.writing():
        result = run(restart, primary.port, "shard", "0")
        assert result.exit_code == 0, result.output
    log = primary.log(100_000)
    assert log.rindex("Handed over to") < log.rindex("Restarting shard 0")
    assert group.primary() is not primary


def test_what_cannot_hand_over_is_refused(group):
    primary = group.primary()
    pid = group.pid_of(primary, "shard0")
    assert "shardctl failover" in primary.ask("DEBUG RELOAD")
    assert "shardctl failover" in primary.ask("DEBUG LOADAOF")
    with connect(primary.front) as client, pytest.raises(redis.ResponseError, match="main port"):
        client.execute_command("SHARDIS", "UPGRADE", 0)
    primary.ask("CONFIG SET handover-timeout 1")
    replicas = [one for one in group.servers if one is not primary]
    for replica in replicas:
        replica.ask("CONFIG SET replica-priority 0")
    group.until(
        lambda: all(
            "'100'" not in str(one.ask("SENTINEL REPLICAS main")) for one in group.sentinels
        )
    )
    for result in (run(restart, primary.port, "shard", "0"), run(upgrade, primary.port)):
        assert result.exit_code == 1
        assert "could not hand over" in result.output
    for replica in replicas:
        replica.ask("CONFIG SET replica-priority 100")
    primary.ask("CONFIG SET handover-timeout 60")
    assert group.primary() is primary
    assert group.pid_of(primary, "shard0") == pid


def test_a_resize_needs_no_handover(group):
    primary = group.primary()
    with group.writing():
        for count in (3, 2):
            assert primary.ask(f"CONFIG SET shards {count}") == "OK"
            group.until(lambda: '"changing": false' in primary.ask("SHARDIS SHARDS"))
    assert group.primary() is primary


def test_an_upgrade_hands_over_first(group):
    primary = group.primary()
    with group.writing():
        result = run(upgrade, primary.port)
        pid = int(info(primary, "server")["process_id"])
        group.callback(end, pid)
        assert result.exit_code == 0, result.output
    assert pid != primary.pid
    assert "Handed over to" in primary.log(100_000).rpartition("Upgrading to version")[0]
    assert group.primary() is not primary


def end(pid):
    """Kill the server with this PID, and wait until all its processes are gone.

    An upgrade starts a new server that is not a child of the test, so only its PID is known.
    """
    pids = processes.tree(pid)
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, 9)
    assert not processes.wait_gone(pids, 60)
