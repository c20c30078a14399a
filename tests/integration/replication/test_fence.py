"""min-replicas-to-write when a process stalls or crashes, on a server without sentinels."""

from __future__ import annotations

import os
import signal

import pytest

from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import (
    OK,
    PATIENCE_SECONDS,
    await_info,
    await_sync,
    call,
    crash,
    follow,
    full_syncs,
    info,
    pid_of,
    running,
)
from tests.support.resp_client import encode

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def pair():
    with running("--health-grace-period", "0") as primary, running() as replica:
        follow(replica, primary)
        yield primary, replica


@pytest.fixture
def primary(pair):
    primary = pair[0]
    assert (
        call(primary, "CONFIG", "SET", "min-replicas-to-write", 1, "min-replicas-max-lag", 1800)
        == OK
    )
    until(lambda: call(primary, "SET", "b", 0) == OK)
    yield primary
    assert call(primary, "CONFIG", "SET", "health-grace-period", 0) == OK
    until(lambda: call(primary, "PING") == b"+PONG\r\n")
    await_sync(*pair)


def await_fence(primary):
    """Wait until `primary` has noticed that shard 1 is stuck, and has paused all writes."""
    until(lambda: info(primary, "shards")["shard1"].startswith("state=stuck"))
    # By now the router has told the workers to pause. They handle its messages in order, so they
    # have all paused once this CONFIG SET has reached them.
    assert call(primary, "CONFIG", "SET", "min-replicas-max-lag", 3600) == OK


def test_a_paused_write_is_refused_once_the_stall_becomes_a_fault(primary):
    """A write that is paused because a shard is stuck fails once `health-grace-period` is over.

    If it stayed paused, it would block its client all through a failover.
    """
    with primary.client(PATIENCE_SECONDS) as client, stopped(pid_of(primary, "shard1")):
        await_fence(primary)
        client.send(encode("SET", "b", 1))
        await_info(primary, "clients", blocked_clients=1)
        assert call(primary, "CONFIG", "SET", "health-grace-period", 1) == OK
        assert client.read_reply().startswith(b"-STUCK")
    assert call(primary, "GET", "b") == b"$1\r\n0\r\n"


def test_a_brief_client_pause_ends_while_writes_are_paused(primary):
    with stopped(pid_of(primary, "shard1")):
        await_fence(primary)
        for _ in range(3):
            assert call(primary, "CLIENT", "PAUSE", 1, "ALL") == OK
            assert call(primary, "GET", "b") == b"$1\r\n0\r\n"


def test_no_write_is_repeated_if_the_directive_is_turned_off_between_two_crashes(pair, primary):
    assert call(primary, "WAIT", 1, 0) == b":1\r\n"
    pid, syncs = pid_of(primary, "replicator"), full_syncs(primary)
    os.kill(pid, signal.SIGSTOP)
    assert call(primary, "CONFIG", "SET", "min-replicas-to-write", 0) == OK
    os.kill(pid, signal.SIGKILL)
    until(lambda: info(primary, "everything")["replicator"].startswith("state=up"))
    until(lambda: call(primary, "INCR", "b") == b":1\r\n")
    await_sync(*pair)
    assert full_syncs(primary) == syncs
    crash(primary, "replicator")
    assert call(primary, "SET", "a", 1) == OK
    until(lambda: call(pair[1], "GET", "a") == b"$1\r\n1\r\n")
    assert call(pair[1], "GET", "b") == b"$1\r\n1\r\n"
