"""A server reports a fault when requests wait for a hung disk, but tolerates a slow disk."""

import contextlib

import pytest

from tests.integration.replication.test_health import PONG, await_fault, no_fault
from tests.support.faulty_disk import FaultyDisk
from tests.support.patience import until
from tests.support.replicas import OK, PATIENCE_SECONDS, PROMPT, await_info, call, follow, running
from tests.support.resp_client import encode
from tests.support.servers import Configuration, Shardis

pytestmark = [pytest.mark.extended, pytest.mark.safety]

OPTIONS = ("--health-grace-period", "1", "--appendonly", "yes", "--appendfsync", "always")


@pytest.fixture
def disk(tmp_path):
    disk = FaultyDisk(tmp_path)
    disk.skip_real_syncs()
    return disk


@pytest.fixture
def primary(disk):
    server = disk.attach(Shardis(Configuration(2, 1, extra=(*PROMPT, *OPTIONS))))
    try:
        with running(shards=1) as replica:
            follow(replica, server.start())
            yield server
    finally:
        print(server.log())
        server.kill()


def test_a_hung_fsync_is_a_fault_on_the_loop_and_on_the_thread(disk, primary):
    def considers_its_disk_fast():
        """Write a key, and return whether shard 1 fsynced it quickly and on its main thread.

        A shard moves its fsyncs to a background thread after a slow one.
        """
        call(primary, "LATENCY", "RESET")
        assert call(primary, "SET", "a", 0) == OK
        last = [sync for sync in disk.syncs() if "shard-1" in sync.path][-1]
        return last.thread == last.pid and b"fsync" not in call(primary, "LATENCY", "LATEST")

    assert call(primary, "CONFIG", "SET", "latency-monitor-threshold", 1) == OK
    until(considers_its_disk_fast)
    for on_loop in (True, False):  # the first hang makes the shard consider its disk slow
        with disk.hung("shard-1"), primary.client(PATIENCE_SECONDS) as writer:
            writer.send(encode("SET", "a", 1))
            await_fault(primary, "Shard 1 is waiting for the disk")
            assert any(one.thread == one.pid for one in disk.syncs_in_flight()) == on_loop
            assert writer.read_to_end() == b""
        until(lambda: call(primary, "PING") == PONG)
    assert call(primary, "SET", "a", 2) == OK


def test_listeners_leave_a_stuck_primary_but_sentinels_stay(disk, primary):
    commands = ["SUBSCRIBE __sentinel__:hello", "SUBSCRIBE x", "PSUBSCRIBE x*", "SSUBSCRIBE x"]
    with contextlib.ExitStack() as stack:
        clients = []
        for command in ("PING", *commands, "CLIENT TRACKING on"):
            clients.append(stack.enter_context(primary.client(PATIENCE_SECONDS)))
            clients[-1].call(*command.split())
        writer, sentinel, *listeners = clients
        with disk.hung():
            writer.send(encode("SET", "a", 1))
            assert [listener.read_to_end() for listener in listeners] == [b""] * 4
            assert sentinel.call("PING").startswith(b"-STUCK")


def test_a_slow_disk_is_no_fault(disk, primary):
    """A slow disk does not make the server consider itself stuck.

    Each fsync takes less than `health-grace-period`, but a snapshot's fsyncs add up to more.
    """
    assert call(primary, "CONFIG", "SET", "health-grace-period", 3) == OK
    with no_fault(primary), disk.slow(0.9):
        assert call(primary, "MSET", "a", 1, "b", 2) == OK
        assert call(primary, "BGSAVE").startswith(b"+")
        assert call(primary, "MSET", "a", 2, "b", 3) == OK
        await_info(primary, "persistence", rdb_bgsave_in_progress=0, rdb_last_bgsave_status="ok")


def test_without_replication_ping_fails_but_writes_wait(disk):
    server = disk.attach(Shardis(Configuration(2, 1, extra=OPTIONS)))
    try:
        with server.start().client(PATIENCE_SECONDS) as writer:
            for _ in ("on the loop", "on the thread"):
                with disk.hung("shard-1"):
                    writer.send(encode("SET", "a", 1))
                    await_fault(server, "Shard 1 is waiting for the disk")
                    await_info(server, "server", shardis_health="stuck")
                    await_info(server, "replication", stuck=1)
                assert writer.read_reply() == OK
                until(lambda: call(server, "PING") == PONG)
    finally:
        server.kill()
