"""With min-sync-replicas, no client learns of a write before a replica has it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from unittest.mock import Mock, patch

import pytest

from actors.ipc.boot import REPLICATOR
from actors.ipc.vitals import BEAT_MS
from protocol.errors import UNCONFIRMED
from replication import orders
from replication.history import Position
from replication.primary.waits import GETACK
from router.worker.replica import applier
from router.worker.replica.rounds import NotStarted
from tests.sim.peer import PORT, ModelPrimary, ModelReplica
from tests.sim.primary import Script
from tests.sim.replicated import Server
from tests.sim.sharers import keys_of_all_shards
from tests.sim.world import seeds
from tests.support.resp_client import encode
from tests.support.soak import scaled

A, B, C = KEYS = [key.decode() for key in keys_of_all_shards(3)]
OK, ONE, PONG = b"+OK\r\n", b":1\r\n", b"+PONG\r\n"
REFUSED = b"-%b\r\n" % UNCONFIRMED
TIMEOUT_US = 400_000
MOMENT_US = 60_000
BEAT_US = BEAT_MS * 1000
EVAL_INCR = "EVAL", "return redis.call('INCR', KEYS[1])", 1
INCR_AFTER_GET = "redis.call('GET', KEYS[2]) return redis.call('INCR', KEYS[1])"

pytestmark = pytest.mark.parametrize("seed", seeds(scaled(1, 30)))


class Synchronous(Server):
    def __init__(self, *args, min_sync_replicas=1, **directives):
        timeout = {"sync_replicas_timeout": TIMEOUT_US // 1000}
        super().__init__(*args, min_sync_replicas=min_sync_replicas, **timeout, **directives)
        self.holdings = [worker.host.holding for worker in self.workers[:2]]
        self._beat()

    def topology(self):
        topology = super().topology()
        return replace(topology, workers=[*topology.workers, (REPLICATOR, 1)])

    def _beat(self):
        self.loop.call_later(BEAT_MS / 1000, self._beat)
        for worker in self.workers[:2]:
            worker.host.loop.call_soon(worker.host.guard.refresh)
            worker.host.holding.replies.check()

    def set(self, value):
        self.config.values["min-sync-replicas"] = value
        message = {"op": "config", "changes": {"min-sync-replicas": value}}
        self.result_of(self.supervisor.ask(self.supervisor.everyone, message))

    def await_service(self):
        self.run_until(lambda: self.health.confirmations.has_lease)
        self.run_until(lambda: not any(one.host.guard.is_fenced for one in self.workers[:2]))

    def held_write(self, replica, *calls):
        """Return a client whose write has run, but whose reply waits for `replica` to confirm it.

        The replica stops reading, so it does not receive the write.
        """
        replica.transport.pause_reading()
        before = self.data
        client = self.client(list(calls or [("INCR", A)]))
        self.run_until(lambda: self.data != before and any(h.replies.bytes for h in self.holdings))
        return client


@pytest.fixture
def server(seed, tmp_path) -> Iterator[Synchronous]:
    with Synchronous(seed, tmp_path) as server:
        yield server


@pytest.fixture
def replica(server) -> ModelReplica:
    replica = ModelReplica(sync=True).follow(server)
    server.await_service()
    return replica


class Witness(Script):
    """A client that checks whether each counter value in its replies has reached a replica.

    If none of the replicas has the value yet, it appends (call, reply) to `early`.
    """

    def __init__(self, server, replicas, key, calls):
        self.replicas, self.key, self.early = replicas, key, []
        super().__init__(server, calls, server.random.choice(server.workers[:2]))

    def _heard(self, call, reply):
        super()._heard(call, reply)
        for told in re.findall(rb"(?:^:|\n:?)(\d+)\r", reply):
            if int(told) > max(one.data[self.key] for one in self.replicas):
                self.early.append((call, reply))


def early_replies(server, replicas):
    witnesses = []
    for key, other in zip(KEYS * 2, [B, C, A] * 2, strict=True):
        choices = [
            [("INCR", key)],
            [("GET", key)],
            [("INCR", key), ("PING",), ("GET", key), ("INCR", key)],
            [("MGET", key, f"{{{other}}}absent")],
            [("MULTI",), ("INCR", key), ("SET", f"{{{other}}}x", 0), ("EXEC",)],
            [(*EVAL_INCR, key)],
            [("EVAL", INCR_AFTER_GET, 2, key, other)],
        ]
        calls = [server.random.choice(choices) for _ in range(12)]
        witnesses.append(Witness(server, replicas, key, calls))
    for _ in range(6):
        server.clock.after(server.random.randrange(30_000), server.stop_one)
    for replica in replicas:
        at_us = server.random.randrange(20_000)
        server.clock.after(at_us, replica.transport.pause_reading)
        server.clock.after(at_us + 20_000, replica.transport.resume_reading)
    server.run_until(lambda: not any(one.pipelines or one.waiting for one in witnesses))
    assert not [call for one in witnesses for call in one.unknown]
    assert not [reply for one in witnesses for reply in one.replies if reply.startswith(b"-")]
    return [found for one in witnesses for found in one.early]


def test_every_reply_follows_a_replica_s_copy(server, replica):
    assert early_replies(server, [replica, ModelReplica(sync=True).follow(server)]) == []


def test_without_the_directive_replies_do_not(seed, tmp_path):
    with Synchronous(seed, tmp_path, min_sync_replicas=0) as server:
        assert early_replies(server, [ModelReplica(sync=True).follow(server)])


def test_whatever_reveals_a_pending_write_waits_and_the_rest_does_not(server, replica):
    writer = server.held_write(replica)
    revealing = [
        *([("GET", A)], [("LPUSH", A, 1)], [("DBSIZE",)], [("KEYS", "*")], [("SCAN", 0)]),
        *([("EXISTS", A, B)], [("MSETNX", A, 1, B, 1)], [("FUNCTION", "LIST")]),
    ]
    readers = [server.client(calls) for calls in revealing]
    free = server.client([("PING",), ("PUBLISH", "c", 1), ("SELECT", 1), ("WATCH", A), ("ROLE",)])
    server.run_until(lambda: len(free.replies) == 5)
    server.sleep(MOMENT_US)
    assert not any(one.replies for one in [writer, *readers])
    replica.transport.resume_reading()
    server.run_until(lambda: all(one.replies for one in [writer, *readers]))
    assert writer.replies == [ONE]
    assert readers[1].replies[0].startswith(b"-WRONGTYPE")


def test_a_read_waits_for_nothing_when_no_write_is_pending(server, replica):
    server.call(("INCR", A))
    replica.transport.pause_reading()
    waits = [one.replies.waits for one in server.holdings]
    assert server.call(("GET", A)) == [b"$1\r\n1\r\n"]
    assert [one.replies.waits for one in server.holdings] == waits


def test_one_replica_is_enough(server, replica):
    ModelReplica(sync=True).follow(server)
    replica.transport.pause_reading()
    assert server.call(("INCR", A)) == [ONE]


def test_a_replica_that_cannot_promise_does_not_count(server):
    assert server.call(("INCR", A), ("GET", A), (*EVAL_INCR, A)) == [REFUSED] * 3
    ModelReplica().follow(server).acknowledge_often()
    server.sleep(BEAT_US + MOMENT_US)
    assert server.call(("INCR", A), ("PING",)) == [REFUSED, PONG]
    assert server.data == {}


def test_a_replica_that_is_not_a_listed_member_does_not_count(seed, tmp_path):
    with Synchronous(seed, tmp_path, sentinel_servers="a:1 b:1 c:1") as server:
        ModelReplica(sync=True).follow(server).acknowledge_often()
        server.sleep(BEAT_US + MOMENT_US)
        assert server.call(("INCR", A)) == [REFUSED]
        (replica,) = server.replicator.replicas.all
        server.replication.replicator.tell(orders.Recognize(replica.request.client))
        server.await_service()
        assert server.call(("INCR", A)) == [ONE]


def test_an_unconfirmed_write_loses_its_connection_and_later_ones_are_refused(server, replica):
    writer = server.held_write(replica)
    server.run_until(lambda: writer.unknown)
    assert writer.replies == []
    assert sum(one.replies.timeouts for one in server.holdings) == 1
    server.sleep(BEAT_US)
    assert server.call(("INCR", B), ("GET", A), ("PING",)) == [REFUSED, REFUSED, PONG]
    replica.transport.resume_reading()
    server.await_service()
    assert server.call(("INCR", A), ("INCR", B)) == [b":2\r\n", ONE]


def test_reads_end_with_the_lease_and_a_late_acknowledgement_does_not_renew_it(server, replica):
    server.sleep(2 * TIMEOUT_US)
    assert server.call(("EXISTS", A)) == [b":0\r\n"]
    replica.transport.other.pause_reading()  # the replica's acknowledgements are delayed
    server.sleep(TIMEOUT_US // 2)
    replica.transport.pause_reading()  # from here on, it could have another primary
    server.sleep(TIMEOUT_US)
    assert replica.transport.unsent
    replica.transport.other.resume_reading()
    server.run_until(lambda: not replica.transport.unsent)
    reader = server.client([("EXISTS", A)])
    server.run_until(lambda: reader.replies or reader.unknown)
    assert reader.replies in ([], [REFUSED])
    assert not server.health.confirmations.has_lease


def test_a_demoted_primary_releases_nothing(server, replica):
    writer = server.held_write(replica)
    ModelPrimary(server)
    assert server.call(("REPLICAOF", "peer", PORT)) == [OK]
    server.result_of(server.replication.settled())
    replica.transport.resume_reading()
    server.run_until(lambda: writer.unknown)
    assert writer.replies == []
    assert sum(one.replies.timeouts for one in server.holdings) == 0
    assert server.call(("EXISTS", B)) == [b":0\r\n"]  # a replica does not delay replies


def test_a_fenced_primary_releases_nothing(server, replica):
    writer = server.held_write(replica)
    server.health.abandon_writes()
    replica.transport.resume_reading()
    server.run_until(lambda: writer.unknown or writer.replies)
    assert writer.replies == []


def test_a_planned_failover_answers_the_writes_in_flight(server, replica):
    writer = server.held_write(replica)
    ModelPrimary(server)
    assert server.call(("FAILOVER",)) == [OK]
    server.sleep(MOMENT_US)
    replica.transport.resume_reading()
    server.run_until(lambda: server.replication.is_link_up)
    assert (writer.replies, replica.data[A]) == ([ONE], 1)


def test_reads_continue_during_a_long_pause_of_writes(server, replica):
    replica.send_receipts()
    server.replication.writes.hold("test")
    offset = server.result_of(server.replication.writes.final_status()).offset
    server.sleep(2 * TIMEOUT_US)
    assert server.call(("EXISTS", A)) == [b":0\r\n"]
    assert server.replicator.history.offset == offset


def test_a_new_primary_serves_no_data_until_a_replica_follows_it(seed, tmp_path):
    position = Position("a" * 40, 0, 0)
    with Synchronous(seed, tmp_path, {A: 1}, position, replicaof=f"peer {PORT}") as server:
        ModelPrimary(server)
        server.run_until(lambda: server.replication.is_link_up)
        assert server.call(("EXISTS", A)) == [ONE]
        assert server.call(("REPLICAOF", "NO", "ONE")) == [OK]
        server.result_of(server.replication.settled())
        assert server.call(("EXISTS", A), ("PING",)) == [REFUSED, PONG]
        replica = ModelReplica(sync=True)
        replica.replid, replica.offset = position.replid, position.offset
        replica.attach(server)
        replica.transport.pause_reading()
        server.sleep(BEAT_US)
        assert server.call(("EXISTS", A)) == [REFUSED]
        replica.transport.resume_reading()
        server.await_service()
        assert replica.offset > position.offset
        assert server.call(("EXISTS", A)) == [ONE]


class AckedPrimary(ModelPrimary):
    received = b""

    def data_received(self, data):
        self.received += data
        super().data_received(data)


def acknowledge_ahead(server):
    """Make `server`, a replica, acknowledge a write that its stalled shard has not run yet.

    Return the replication offset that it acknowledged.
    """
    primary, history = AckedPrimary(server), server.replicator.history
    server.run_until(lambda: server.replication.is_link_up)
    # Warm up: a command's first use can be rolled back.
    primary.transport.write(write := encode("INCR", A) + GETACK)
    server.run_until(lambda: history.offset == len(write))
    server.shards[0].stop(server.clock.now_us + BEAT_US)
    primary.transport.write(write)
    server.run_until(lambda: encode("REPLCONF", "ACK", 2 * len(write)) in primary.received)
    assert history.offset == len(write)
    return 2 * len(write)


@pytest.mark.parametrize("crashes", [False, True])
def test_a_replica_keeps_what_it_acknowledged_or_gives_up_its_history(seed, tmp_path, crashes):
    position = Position("a" * 40, 0, 0)
    with Synchronous(seed, tmp_path, {}, position, replicaof=f"peer {PORT}") as server:
        history, offset = server.replicator.history, acknowledge_ahead(server)
        if crashes:
            server.crash(0)
            server.run_until(lambda: history.replid != position.replid)
            assert history.replid2 != position.replid
        else:
            assert server.call(("REPLICAOF", "NO", "ONE")) == [OK]
            server.result_of(server.replication.settled())
            assert (server.data, history.second_offset) == ({A: 2}, offset + 1)


def test_a_write_that_a_crashed_shard_has_lost_is_never_confirmed(server, replica):
    server.config.values["shard-loss-policy"] = "continue"
    writer = server.held_write(replica)
    server.crash(0)
    server.run_until(lambda: not server.replicator.history.resumable)
    assert ModelReplica(sync=True).follow(server).data == {}
    server.await_service()
    server.run_until(lambda: writer.unknown or writer.replies)
    assert writer.replies == []


def test_a_shard_that_does_not_record_gets_no_ok(server, replica):
    server.replicator.stream._close()  # as if the replicator had died, while its lease lasts
    server.replicator.cron_paused = True
    server.sleep(10_000)
    writer = server.client([("INCR", A)])
    server.run_until(lambda: writer.unknown or writer.replies)
    assert writer.replies in ([], [REFUSED])


def test_turning_it_on_refuses_nothing_and_covers_earlier_writes(seed, tmp_path):
    with Synchronous(seed, tmp_path, min_sync_replicas=0) as server:
        replica = ModelReplica(sync=True).follow(server)
        replica.acknowledge_often()
        server.run_until(lambda: server.health.confirmations.replicas)
        replica.transport.pause_reading()
        assert server.call(("INCR", A)) == [ONE]
        server.set(1)
        reader = server.client([("EXISTS", A)])
        server.sleep(MOMENT_US)
        assert not reader.replies
        replica.transport.resume_reading()
        server.run_until(lambda: reader.replies)
        assert reader.replies == [ONE]


@pytest.mark.parametrize("is_confirmed", [True, False])
def test_turning_it_off_keeps_the_promise_for_held_replies(server, replica, is_confirmed):
    writer = server.held_write(replica)
    server.set(0)
    assert server.call(("INCR", B)) == [ONE]
    assert not writer.replies
    if is_confirmed:
        replica.transport.resume_reading()
    server.run_until(lambda: writer.unknown or writer.replies)
    assert writer.replies == [ONE] * is_confirmed
    server.run_until(
        lambda: all(h.replies.is_empty and not h.replies.is_on for h in server.holdings)
    )


def test_the_other_replica_gets_batches_but_wait_does_not_wait_for_them(server, replica):
    ModelReplica(sync=True).follow(server)
    with patch("replication.primary.replicas.DEFER_SECONDS", 3600):
        assert server.call(("INCR", A), ("WAIT", 2, 0)) == [ONE, b":2\r\n"]
        assert server.call(("INCR", A)) == [b":2\r\n"]
        pending = sorted(one.pending_bytes > 0 for one in server.replicator.replicas.all)
        assert pending == [False, True]
        assert server.call(("WAIT", 2, 0)) == [b":2\r\n"]


def test_writes_continue_whichever_replica_stalls(server, replica):
    both = replica, ModelReplica(sync=True).follow(server)
    for count, stalled in enumerate(both * 2, 1):
        stalled.transport.pause_reading()
        assert server.call(("INCR", A)) == [b":%d\r\n" % count]
        stalled.transport.resume_reading()
        server.run_until(lambda count=count: all(one.data[A] == count for one in both))


def test_a_replica_gives_up_its_history_if_an_acknowledged_round_is_refused(seed, tmp_path):
    position = Position("a" * 40, 0, 0)
    with Synchronous(seed, tmp_path, {}, position, replicaof=f"peer {PORT}") as server:
        history = server.replicator.history
        acknowledge_ahead(server)
        with patch.multiple(applier, APPLIED=None, failures_in=Mock(side_effect=NotStarted)):
            server.result_of(server.replication.replicator.order(orders.Detach()))
        assert history.replid != position.replid
