"""With min-sync-replicas, what a replica has received confirms writes and extends the lease."""

from __future__ import annotations

import re
from unittest.mock import patch

import pytest

from replication import orders
from replication.history import HEARTBEAT, Position
from replication.primary.waits import GETACK
from replication.replica import splitter
from tests.sim.peer import PORT, ModelReplica
from tests.sim.test_held_replies import (
    BEAT_US,
    MOMENT_US,
    OK,
    TIMEOUT_US,
    A,
    AckedPrimary,
    Synchronous,
    acknowledge_ahead,
)
from tests.sim.world import seeds
from tests.support.resp_client import encode
from tests.support.soak import scaled

POSITION = Position("a" * 40, 0, 0)
WRITE = encode("INCR", A) + GETACK

pytestmark = pytest.mark.parametrize("seed", seeds(scaled(1, 30)))


class Distant(ModelReplica):
    """A replica behind a link that carries `rate` bytes every 10 ms, or without it, everything."""

    rate, queued = None, b""

    def data_received(self, data):
        self.queued += data
        if self.rate is None:
            self._deliver(len(self.queued))

    def _deliver(self, size):
        data, self.queued = self.queued[:size], self.queued[size:]
        if data:
            super().data_received(data)

    def slow_down(self, rate):
        self.rate = rate
        self._trickle()

    def _trickle(self):
        self._deliver(self.rate)
        self.loop.call_later(0.01, self._trickle)


@pytest.fixture
def server(seed, tmp_path):
    with Synchronous(seed, tmp_path) as server:
        yield server


@pytest.fixture
def replica(server):
    replica = Distant(sync=True).follow(server)
    replica.send_receipts()
    server.await_service()
    return replica


def outlast_lease(server, replica):
    """Check that the lease ends before an election could, which counts from the last input."""
    server.run_until(lambda: not server.health.confirmations.has_lease)
    assert server.clock.now_us <= replica.input_us + TIMEOUT_US + MOMENT_US // 6


@pytest.mark.parametrize("is_cut", [False, True])
def test_a_write_may_take_any_time_while_the_replica_is_receiving_it(server, replica, is_cut):
    replica.slow_down(100)
    writer = server.client([("SET", "large", "x" * (3 * TIMEOUT_US // 100))])
    server.sleep(2 * TIMEOUT_US)
    assert server.health.confirmations.has_lease
    assert not (writer.replies)
    assert not (writer.unknown)
    if is_cut:
        replica.rate = 0
        outlast_lease(server, replica)
    server.run_until(lambda: writer.replies or writer.unknown)
    assert writer.replies == [OK] * (not is_cut)


def test_a_write_may_take_long_to_leave_its_shard(server, replica):
    collector = server.replicator.stream.collector
    collector.is_suspended = True
    writer = server.client([("INCR", A)])
    server.sleep(2 * TIMEOUT_US)
    assert (writer.replies, replica.data[A]) == ([], 0)
    assert server.health.confirmations.has_lease
    collector.resume()
    server.run_until(lambda: writer.replies or writer.unknown)
    assert (writer.replies, replica.data[A]) == ([b":1\r\n"], 1)


@pytest.mark.parametrize("is_older", [False, True])
def test_acknowledgements_alone_renew_no_lease_while_writes_are_paused(server, is_older):
    replica = Distant(sync=True).follow(server)
    replica.acknowledge_often() if is_older else replica.send_receipts()
    server.await_service()
    server.replication.writes.hold("test")
    server.result_of(server.replication.writes.final_status())
    server.sleep(TIMEOUT_US // 2)
    replica.slow_down(0)  # a one-way partition
    outlast_lease(server, replica)
    assert is_older != (HEARTBEAT in replica.queued)


@pytest.fixture
def follower(seed, tmp_path):
    with Synchronous(seed, tmp_path, {}, POSITION, replicaof=f"peer {PORT}") as server:
        yield server


def promise_more(server):
    """Make a replica whose shard is busy promise two more writes. Return their end offset."""
    with patch("tests.sim.test_held_replies.AckedPrimary", lambda _: primary):
        primary = AckedPrimary(server)
        offset = acknowledge_ahead(server) + 2 * len(WRITE)
    server.shards[0].stop(server.clock.now_us + 2 * BEAT_US)
    primary.transport.write(2 * WRITE + WRITE[:7])
    server.run_until(lambda: b"\r\n%d\r\n$2\r\nAT" % (offset + 7) in primary.received)
    assert server.replicator.history.offset == len(WRITE)
    return offset


def test_a_replica_applies_what_it_has_promised_before_it_stops(follower):
    offset = promise_more(follower)
    status = follower.result_of(follower.replication.replicator.order(orders.Detach()))
    assert (status.replid, status.offset, follower.data) == (POSITION.replid, offset, {A: 4})


def test_a_replica_that_cannot_keep_its_promise_gives_up_its_history(follower):
    promise_more(follower)
    follower.replicator.clients.held = b"\1"
    status = follower.result_of(follower.replication.replicator.order(orders.Detach()))
    assert status.replid != POSITION.replid


def test_a_paused_replica_promises_nothing(follower):
    primary = AckedPrimary(follower)
    follower.run_until(lambda: follower.replication.is_link_up)
    follower.replicator.clients.held = b"\1"
    primary.transport.write(WRITE)
    follower.sleep(BEAT_US)
    assert set(re.findall(rb"RECEIVED\r\n\$\d+\r\n(\d+)", primary.received)) <= {b"0"}


def test_a_heartbeat_is_no_part_of_the_stream_but_the_same_byte_in_a_command_is(follower):
    primary, history = AckedPrimary(follower), follower.replicator.history
    follower.run_until(lambda: b"ACK" in primary.received)
    write = encode("INCR", HEARTBEAT) + GETACK
    head, _, tail = write.partition(HEARTBEAT)
    for data in HEARTBEAT, HEARTBEAT + head, HEARTBEAT + tail, 2 * HEARTBEAT:
        primary.transport.write(data)
        follower.sleep(MOMENT_US)
    assert (history.offset, follower.data) == (len(write), {HEARTBEAT.decode(): 1})
    assert follower.replication.is_link_up


def test_a_transaction_that_is_too_large_leads_to_a_full_sync(follower):
    primary = AckedPrimary(follower)
    follower.run_until(lambda: follower.replication.is_link_up)
    with patch.object(splitter, "UNIT_BYTES_MAX", 1000):
        primary.transport.write(encode("MULTI") + 100 * encode("INCR", A))
        follower.run_until(lambda: primary.psync == [b"?", b"-1"])
    assert follower.data == {}
