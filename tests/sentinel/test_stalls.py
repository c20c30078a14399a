"""No acknowledged write is lost when one of the primary's processes stalls or dies."""

from __future__ import annotations

import contextlib
import os
import signal

import pytest

from tests.sentinel.fleet import PATIENCE_SECONDS
from tests.sentinel.recorded_group import Group, connect
from tests.support.patience import attempts
from tests.support.processes import stopped
from tests.support.replicas import info
from tests.support.resp_client import encode

pytestmark = [pytest.mark.distributed, pytest.mark.safety]


@pytest.fixture(scope="module")
def group():
    with Group() as group:
        yield group.start()
        for process in group.processes:
            assert "Traceback" not in process.log(100_000)


def replaced(group, primary):
    group.until(lambda: all(one.primary_port() != primary.port for one in group.sentinels))


@pytest.mark.parametrize("process", ["shard0", "shard1", "worker0"])
def test_a_failover_during_the_stall_of_one_process_loses_nothing(group, process):
    primary = group.primary()
    pid = group.pid_of(primary, process)
    # The stall must outlast the election, however slow the machine is.
    assert primary.ask("CONFIG SET worker-stuck-timeout 600") == "OK"
    with group.writing(), stopped(pid):
        replaced(group, primary)


def test_a_stall_that_ends_as_the_failover_begins_loses_nothing(group):
    primary = group.primary()
    pid = group.pid_of(primary, "shard0"), group.pid_of(primary, "shard1")
    attempts = sum(one.log(100_000).count("+try-failover") for one in group.sentinels)
    with group.writing():
        for one in pid:
            os.kill(one, signal.SIGSTOP)
        try:
            group.until(
                lambda: (
                    sum(one.log(100_000).count("+try-failover") for one in group.sentinels)
                    > attempts
                )
            )
        finally:
            for one in pid:
                os.kill(one, signal.SIGCONT)


def test_a_router_that_learns_of_the_failover_too_late_loses_nothing(group):
    primary = group.primary()
    shards = group.pid_of(primary, "shard0"), group.pid_of(primary, "shard1")
    assert primary.ask("CONFIG SET worker-stuck-timeout 600 health-grace-period 600") == "OK"

    def suspicions():
        return sum(one.log(100_000).count("+sdown master") for one in group.sentinels)

    before = suspicions()
    with group.writing(), contextlib.ExitStack() as router:
        with stopped(shards[0]), stopped(shards[1]):
            for _ in attempts(PATIENCE_SECONDS, group.logs, pause_seconds=0.01):
                if suspicions() > before:
                    break
            router.enter_context(stopped(primary.pids()[0]))
            replaced(group, primary)
        group.until(lambda: primary.ask("EXISTS a b"))  # so the writes in flight have finished
    assert group.primary().ask("CONFIG SET health-grace-period 5") == "OK"


def test_a_short_stall_only_delays_writes(group):
    primary = group.primary()
    with connect(primary.port) as client, group.writing():
        primary.ask("CLIENT PAUSE 1500 WRITE")
        assert client.set("after", 1)
    assert group.primary() is primary


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_the_history_outlasts_the_replicator(group, number):
    primary = group.primary()
    before = info(primary, "stats")["sync_full"], info(primary)["master_replid"]
    pid = group.pid_of(primary, "replicator")
    with group.writing():
        os.kill(pid, number)
        group.until(lambda: group.pid_of(primary, "replicator") not in (0, pid))
    assert group.primary() is primary
    assert (info(primary, "stats")["sync_full"], info(primary)["master_replid"]) == before
    group.until(lambda: len({one.ask("DEBUG DIGEST") for one in group.servers}) == 1)


@pytest.mark.parametrize("shard", [0, 1])
def test_after_a_shard_crash_a_replica_takes_over_without_a_full_sync(group, shard):
    primary = group.primary()
    syncs = [one.log(100_000).count("Full resync from") for one in group.servers]
    with group.writing("abcd"):  # an interrupted cross-shard transaction would need a full sync
        os.kill(group.pid_of(primary, f"shard{shard}"), signal.SIGKILL)
        replaced(group, primary)
    for one, before in zip(group.servers, syncs, strict=True):
        assert one.log(100_000).count("Full resync from") == before + (one is primary)


@pytest.mark.parametrize("shard", ["shard0", "shard1"])
def test_a_shard_crash_among_transactions_loses_nothing(group, shard):
    primary = group.primary()
    history = info(primary)["master_replid"]
    with group.writing():
        os.kill(group.pid_of(primary, shard), signal.SIGKILL)
        group.until(lambda: info(primary)["master_replid"] != history)
    group.until(lambda: len({one.ask("DEBUG DIGEST") for one in group.servers}) == 1)


def test_an_endless_script_loses_no_write_of_another_shard(group):
    primary = group.primary()
    primary.ask("CONFIG SET busy-reply-threshold 2000")
    with group.writing(), primary.client() as client:
        client.send(encode("EVAL", "redis.call('SET', KEYS[1], 1) while true do end", 1, "k"))
        replaced(group, primary)
        primary.crash()
        primary.start(wait=False)
