"""A running server copes with clock jumps, host pauses, log rotation and deleted socket files."""

import os
import signal
import tempfile
import time
from pathlib import Path

import pytest

from tests.integration.replication.test_health import assert_pongs_for, no_fault
from tests.integration.test_merged_copy import begin_large_save, wait_for_save
from tests.support.durable import LOGGED, ours, started
from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import OK, PROMPT, call, follow, info, pid_of, running
from tests.support.stepped_clock import SteppedClock

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]
DAY = 86_400


@pytest.fixture(scope="module")
def clock(tmp_path_factory):
    return SteppedClock(tmp_path_factory.mktemp("clock"))


@pytest.fixture(scope="module")
def pair(tmp_path_factory, clock):
    primary = clock.attach(ours(tmp_path_factory.mktemp("data"), *PROMPT, shards=2, workers=1))
    with started(primary), running(shards=1) as replica:
        follow(replica, primary)
        yield primary, replica


def assert_replicates(primary, replica):
    count = call(primary, "INCR", "count")[1:]
    until(lambda: call(replica, "GET", "count").endswith(b"\n" + count))
    assert info(primary, "stats")["sync_full"] == "1"


def test_a_clock_step_affects_only_expiry(clock, pair):
    primary, _ = pair
    pids = set(primary.pids())
    with no_fault(primary):
        for seconds, exists in ((DAY, 0), (-2 * DAY, 1), (DAY, 0)):
            assert call(primary, "SET", "a", 1, "EX", 3600) == OK
            clock.step(seconds)
            assert call(primary, "BLPOP", "empty", 0.3) == b"*-1\r\n"
            assert call(primary, "EXISTS", "a") == b":%d\r\n" % exists
            assert call(primary, "SET", "b", 1, "PX", 20) == OK
            until(lambda: call(primary, "EXISTS", "b") == b":0\r\n")
            assert_replicates(*pair)
    assert set(primary.pids()) == pids


def test_a_long_pause_causes_no_fault_restart_or_full_sync(clock, pair):
    primary, _ = pair
    pids = set(primary.pids())
    with no_fault(primary):
        clock.pause(pids, 600)
        assert_pongs_for(primary, 0.6)
        assert_replicates(*pair)
    assert set(primary.pids()) == pids


def test_a_long_pause_does_not_fail_a_merge(clock, pair):
    primary, _ = pair
    merger = begin_large_save(primary)
    with stopped(merger):  # the merging process resumes last
        call(primary, "CONFIG", "SET", "rdb-key-save-delay", 0)
        until(lambda: "DB saved on disk" in primary.log())
        time.sleep(0.3)
        clock.pause(set(primary.pids()) - {merger}, 30)
        time.sleep(0.3)
    wait_for_save(primary)
    assert "Cannot update" not in primary.log()
    assert "Merged the shards' snapshots" in primary.log()


def test_deleted_socket_files_stop_neither_restarts_nor_replication(tmp_path, monkeypatch):
    with running(shards=1) as replica, tempfile.TemporaryDirectory() as sockets:
        for name in ("XDG_RUNTIME_DIR", "TMPDIR"):
            monkeypatch.setenv(name, sockets)
        with started(ours(tmp_path, *LOGGED, *PROMPT, shards=2, workers=1)) as server:
            follow(replica, server)
            for value, victim in enumerate(("worker0", "shard1", "replicator")):
                found = [path for path in Path(sockets).rglob("*") if path.is_socket()]
                assert found
                for path in found:
                    path.unlink(missing_ok=True)
                os.kill(pid_of(server, victim), signal.SIGKILL)
                until(lambda n=value: server.log(1000).count("is ready again") > n)
                until(lambda n=value: call(server, "MSET", "a", n, "b", n) == OK)
                until(lambda n=value: call(replica, "GET", "a") == b"$1\r\n%d\r\n" % n)


def test_a_crash_report_follows_log_rotation(tmp_path):
    log = tmp_path / "shardis.log"
    with started(ours(tmp_path, "--logfile", log.name, shards=1, workers=1)) as server:
        rotated = log.rename(tmp_path / "shardis.log.1")
        os.kill(server.shard_pids()[0], signal.SIGBUS)
        until(lambda: "exited unexpectedly" in log.read_text())
    for text in ("crashed by signal: 7", "Fatal Python error"):
        assert text in log.read_text()
        assert text not in rotated.read_text()
