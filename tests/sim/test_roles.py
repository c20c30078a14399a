"""Interleavings in which WAIT, a role change, a restart or a crash could lose a write."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from protocol.slots import mask_of
from replication import orders
from replication.history import Position
from replication.stream.snapshot import CHUNK_BYTES
from router.control.durability.barrier import Barrier
from router.control.replication.markers import DAMAGE_FILE
from sessions.host.acks import HISTORY_ENDED
from tests.sim.peer import PORT, ModelPrimary, ModelReplica
from tests.sim.replicated import Server
from tests.sim.sharers import Call, keys_of_all_shards
from tests.sim.world import seeds
from tests.support.resp_client import encode
from tests.support.soak import scaled

A, B, C = KEYS = [key.decode() for key in keys_of_all_shards(3)]
EACH: list[Call] = [("INCR", key) for key in KEYS]
TOGETHER: list[Call] = [("MULTI",), *EACH, ("EXEC",)]
WAIT: Call = "WAIT", 1, 0
OK, ONE = b"+OK\r\n", b":1\r\n"
SECOND_US = 1_000_000

pytestmark = [pytest.mark.long, pytest.mark.parametrize("seed", seeds(scaled(2, 30)))]


@pytest.fixture
def server(seed: int, tmp_path: Path) -> Iterator[Server]:
    with Server(seed, tmp_path) as server:
        yield server


@pytest.fixture
def replica(server: Server) -> ModelReplica:
    return ModelReplica().follow(server)


@pytest.fixture
def following(seed: int, tmp_path: Path) -> Iterator[tuple[Server, ModelPrimary]]:
    with Server(seed, tmp_path, {}, Position("a" * 40, 0, 0), replicaof=f"peer {PORT}") as server:
        primary = ModelPrimary(server)
        server.run_until(lambda: server.replication.is_link_up)
        yield server, primary


def stop_processes_at_random(server: Server, span_us: int) -> None:
    for _ in range(8):
        server.clock.after(server.random.randrange(span_us), server.stop_one)


def test_a_replica_that_stalls_in_a_full_sync_is_dropped_and_blocks_nobody(server: Server) -> None:
    server.snapshot_chunks = 12
    server.replicator.settings["client-output-buffer-limit"] = [(4 * CHUNK_BYTES, 0, 0)] * 3
    server.replicator.settings["repl-diskless-sync-delay"] = 1
    stalled, healthy = ModelReplica(), ModelReplica()
    stalled.attach(server)
    stalled.transport.pause_reading()
    healthy.attach(server)
    server.run_until(lambda: stalled.transport.other.is_full)
    server.call(*EACH, *TOGETHER)
    assert not healthy.is_online
    server.run_until(lambda: healthy.data == server.data and stalled.transport.closed)
    assert stalled.transport.other.get_write_buffer_size() <= 5 * CHUNK_BYTES
    assert server.replicator.replicas.stats.limit_disconnections == 1


@pytest.mark.parametrize("is_backup", [False, True])
def test_the_router_learns_that_a_full_sync_has_ended_without_asking(server, is_backup):
    """Regression: its cached status kept showing a backup's sync, which blocked every resize."""
    server.replicator.settings["repl-diskless-sync-delay"] = 0
    handle, replica = server.replication.replicator, ModelReplica(is_backup=is_backup)
    replica.attach(server)
    server.run_until(lambda: handle.status.sends_snapshot)
    server.run_until(lambda: replica.is_online)
    server.sleep(SECOND_US)
    assert not handle.status.sends_snapshot
    assert [one.state for one in handle.status.replicas] == ["online"] * (not is_backup)


def test_failover_waits_for_writes_in_flight_and_in_the_rings(
    server: Server, replica: ModelReplica
) -> None:
    promoted = ModelPrimary(server)
    assert server.call(*EACH, WAIT)[-1] == ONE
    replica.acknowledge_often()
    server.sleep(10_000)
    server.shards[0].stop(server.clock.now_us + 50_000)  # this delays the stream
    writers = [server.client(*[EACH, TOGETHER] * 3) for _ in range(2)]
    server.run_until(lambda: server.data[B] > 1)
    stop_processes_at_random(server, 60_000)
    replica.transport.pause_reading()  # its offset equals the replicator's
    server.clock.after(100_000, replica.transport.resume_reading)
    assert server.call(("FAILOVER",)) == [OK]
    server.run_until(lambda: promoted.psync)
    assert promoted.psync == [replica.replid.encode(), b"%d" % (replica.offset + 1), b"FAILOVER"]
    handed_over = dict(replica.data)
    server.run_until(lambda: not any(one.quota or one.waiting for one in writers))
    assert server.data == handed_over
    assert server.call(("INCR", A))[0].startswith(b"-READONLY")


def test_failover_and_its_abort_reply_only_when_every_worker_obeys(
    server: Server, replica: ModelReplica
) -> None:
    """FAILOVER and FAILOVER ABORT reply only after every worker has paused or resumed writes.

    Regression: a slow worker ran a write that was sent after FAILOVER had replied +OK.
    """
    assert server.call(("INCR", A)) == [ONE]  # the replica never acknowledges it
    for command, count in ((("FAILOVER",), 1), (("FAILOVER", "ABORT"), 3)):
        resumes_us = server.clock.now_us + 50_000
        server.workers[0].stop(resumes_us)
        replies = server.client([command], worker=1).replies
        server.run_until(replies.copy)
        assert replies == [OK]
        assert server.clock.now_us >= resumes_us
        server.client([("INCR", A)], worker=0)
        server.sleep(SECOND_US)
        assert server.data[A] == count


def test_a_demotion_waits_for_a_stuck_worker(server: Server, replica: ModelReplica) -> None:
    """Regression: a stuck worker's write ran after the server had become a replica.

    The offset that the server had sent in PSYNC did not include that write.
    """
    primary = ModelPrimary(server)
    server.workers[0].stop(server.clock.now_us + SECOND_US)
    server.supervisor.workers[0].is_stuck = True
    writer = server.client([("INCR", A)], worker=0)
    server.client([("REPLICAOF", "peer", PORT)], worker=1)
    server.run_until(lambda: primary.psync and writer.replies)
    server.sleep(SECOND_US)
    assert replica.data == server.data == {A: 1}
    assert int(primary.psync[1]) == replica.offset + 1


def test_a_promotion_inside_exec_drops_the_stream_that_arrives_during_the_block(
    following: tuple[Server, ModelPrimary],
) -> None:
    server, primary = following
    queued = [("GET", A), ("GET", B), ("REPLICAOF", "NO", "ONE")]
    client = server.client([("MULTI",), *queued, ("EXEC",), ("INCR", A)])
    locks = server.shards[0].executor.locks
    server.run_until(lambda: locks.tickets == 1)
    client.worker.stop(server.clock.now_us + SECOND_US)
    primary.transport.write(b"".join(encode(*call) for call in TOGETHER))
    server.run_until(lambda: not client.waiting)
    assert client.replies[-2:] == [b"*3\r\n$-1\r\n$-1\r\n+OK\r\n", ONE]
    assert server.data == {A: 1}


def test_a_save_goes_without_a_position_if_a_round_waits_for_the_held_shards(
    following: tuple[Server, ModelPrimary],
) -> None:
    """If a replica is still applying a write, its snapshot omits the replication offset.

    Regression: the save paused the shards, and then waited for the write to finish. The write
    needed those shards, so the two deadlocked.
    """
    server, primary = following
    server.shards[0].stop(server.clock.now_us + 10 * SECOND_US)
    primary.transport.write(write := encode("INCR", A))
    server.sleep(10_000)
    assert server.result_of(server.replication.position()) is None
    server.run_until(lambda: server.data)
    assert server.result_of(server.replication.position()).offset == len(write)


def test_a_restarted_primary_honors_its_old_id_only_up_to_the_saved_offset(
    seed: int, tmp_path: Path
) -> None:
    with Server(seed, tmp_path) as server:
        behind, ahead = ModelReplica().follow(server), ModelReplica().follow(server)
        server.call(*EACH)
        saved = server.data, server.result_of(server.replication.position())
        server.run_until(lambda: behind.data == server.data)
        behind.transport.abort()
        assert server.call(("INCR", A), WAIT)[-1] == ONE
    with Server(seed, tmp_path, *saved) as server:
        server.call(("INCR", B), *TOGETHER)
        server.run_until(lambda: server.replicator.history.offset > ahead.offset)
        assert [one.follow(server).full_syncs for one in (behind, ahead)] == [1, 2]
        server.run_until(lambda: behind.data == ahead.data == server.data)


@pytest.mark.parametrize("clients", [1, 3])
def test_the_replica_has_every_write_that_wait_confirms(
    server: Server, replica: ModelReplica, clients: int
) -> None:
    confirmed = []

    def start(key: str) -> None:
        def heard(call: Call, reply: bytes) -> None:
            if call == WAIT:
                confirmed.append(key)
                assert (reply, replica.data[key]) == (ONE, confirmed.count(key))

        forms = [[("INCR", key)], [("MULTI",), ("INCR", key), *EACH, ("EXEC",)]]
        pipelines = []
        for writes in server.random.choices(forms, k=30):
            pipelines += server.random.choice([[[*writes, WAIT]], [writes, [WAIT]]])
        server.client(*pipelines).heard = heard

    for number in range(clients):
        start(f"own{number}")
    server.client(*[EACH, TOGETHER] * 10)
    stop_processes_at_random(server, 50_000)
    server.run_until(lambda: len(confirmed) == 30 * clients)


def test_getack_follows_a_write_only_while_wait_is_in_use(
    server: Server, replica: ModelReplica
) -> None:
    for pause_us, guesses in ((0, 1), (SECOND_US, 0)):
        server.call(*[("INCR", A), WAIT] * 20)
        server.sleep(pause_us)
        before = replica.getacks
        for _ in range(3):
            server.call(("INCR", B))
            server.sleep(10_000)
        assert replica.getacks == before + guesses


def test_a_wait_fails_if_the_history_ends_while_it_drains_the_rings(
    server: Server, replica: ModelReplica
) -> None:
    server.has_aof = True
    client = server.client([("INCR", B), WAIT], worker=0)
    server.run_until(lambda: len(client.replies) == 2)
    server.shards[0].stop(server.clock.now_us + SECOND_US)
    server.client([("INCR", A)])
    server.sleep(1000)
    client = server.client([("INCR", B), WAIT], worker=0)
    server.run_until(lambda: server.replicator.waits.pending)
    server.crash(0)
    server.run_until(lambda: not client.waiting)
    assert client.replies == [b":2\r\n", HISTORY_ENDED]


def test_a_flush_waits_for_every_replica(server: Server, replica: ModelReplica) -> None:
    """The `orders.Flush` request succeeds only once every replica has acknowledged all writes.

    A lagging replica counts too, because the sentinels may promote it.
    """
    lagging = ModelReplica().follow(server)
    lagging.transport.pause_reading()
    server.call(*EACH)
    order = server.replication.replicator.order
    assert not server.result_of(order(orders.Flush(1))).is_flushed
    assert replica.data == server.data
    lagging.transport.resume_reading()
    assert server.result_of(order(orders.Flush(1))).is_flushed
    assert lagging.data == server.data


def test_a_write_that_only_reached_a_crashed_shards_aof_forces_a_full_sync(
    server: Server, replica: ModelReplica
) -> None:
    server.has_aof = True
    server.call(*EACH, *TOGETHER)
    stop_processes_at_random(server, 1000)
    server.crash(0, unpublished=("INCR", A))
    server.run_until(lambda: not replica.is_online)
    assert replica.follow(server).full_syncs == 2
    server.sleep(SECOND_US)  # until all workers know the new shard
    assert server.call(*EACH, WAIT)[-1] == ONE
    assert replica.data == server.data == {A: 4, B: 3, C: 3}


def test_a_shard_that_returns_empty_never_reaches_the_replica(seed: int, tmp_path: Path) -> None:
    with Server(seed, tmp_path) as server:
        replica = ModelReplica().follow(server)
        assert server.call(*EACH, WAIT)[-1] == ONE
        stop_processes_at_random(server, 1000)
        server.crash(0)
        assert (tmp_path / DAMAGE_FILE).exists()
        reader = server.client(*[[("GET", A)]] * 100)
        assert replica.attach(server).startswith(b"-DAMAGED")
        server.run_until(lambda: len(reader.replies) == 100 and not replica.is_online)
        assert {reply[:8] for reply in reader.replies} <= {b"-LOADING", b"-DAMAGED"}
    with Server(seed, tmp_path) as server:  # a health check has restarted it
        assert server.call(("PING",))[0].startswith(b"-DAMAGED")
        assert replica.attach(server).startswith(b"-DAMAGED")
        assert replica.data == dict.fromkeys(KEYS, 1)
        server.result_of(server.losses.accept_loss())
        assert replica.follow(server).data == {}


@pytest.mark.parametrize("fence", [("REPLICAOF", "peer", PORT), ("FAILOVER",)])
def test_a_write_that_waits_for_a_slot_move_does_not_outlive_a_demotion(
    server: Server, replica: ModelReplica, fence: Call
) -> None:
    """A write that a slot migration has paused is refused if the server becomes a replica.

    The role change does not wait for such writes. Regression: the write then ran on the replica.
    """
    primary, clients = ModelPrimary(server), server.workers[0].host.clients
    replica.acknowledge_often()
    clients.hold(mask_of([0]))
    writer = server.client([("MSETNX", A, 1, B, 1)], worker=0)
    server.run_until(lambda: clients.waiting)
    server.client([fence], worker=1)
    server.run_until(lambda: primary.psync)
    clients.hold(None)
    server.run_until(lambda: writer.replies)
    assert writer.replies[0].startswith(b"-READONLY")
    assert not server.data


def test_the_end_of_an_admin_block_does_not_resume_the_stream_during_a_snapshot(
    following: tuple[Server, ModelPrimary],
) -> None:
    """Regression: an EXEC with an admin command resumed replication during a snapshot.

    That deadlocked the replica. Replicated writes waited for the shards, which were paused for the
    snapshot, and the snapshot waited for those writes.
    """
    server, primary = following
    barrier = Barrier(server.supervisor)
    barrier.client_pause = server.pause
    server.result_of(barrier.pause(True))
    assert server.call(("MULTI",), ("ROLE",), ("EXEC",))[-1].startswith(b"*1\r\n")
    primary.transport.write(encode("INCR", A))
    server.sleep(SECOND_US)
    assert not server.data
    server.result_of(barrier.pause(False))
    server.run_until(lambda: server.data)
    assert server.call(("INCR", A))[0].startswith(b"-READONLY")


def test_blocks_that_only_observe_leave_the_server_to_others_most_of_the_time(
    server: Server,
) -> None:
    monitors = [server.client(*[[("MULTI",), ("ROLE",), ("EXEC",)]] * 5) for _ in range(4)]
    samples = []
    while any(one.quota or one.waiting for one in monitors):
        server.sleep(20)
        samples.append(bool(server.pause.for_block))
    assert 0 < sum(samples) < len(samples) / 3


def test_a_block_that_only_observes_does_not_hold_up_writes_for_a_busy_shard(
    server: Server,
) -> None:
    server.shards[0].stop(server.clock.now_us + 10 * SECOND_US)
    server.supervisor.shards[0].state = "busy"
    slow = server.client([("INCR", A)])
    server.sleep(10_000)
    server.client([("MULTI",), ("ROLE",), ("GET", A), ("EXEC",)])
    server.sleep(10_000)
    assert server.call(("INCR", B)) == [ONE]
    assert not slow.replies
