"""A simulated sharded primary, with a replica that applies its replication stream.

That stream is merged from the shards' own streams at random times.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import reduce
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from actors.ipc.boot import REPLICATOR, Topology
from persistence.rdb.loader import RdbLoader
from replication.stream.merger import Merger
from replication.stream.producer import Producer
from replication.stream.ring import HEADER_BYTES, Ring
from shards.execution.batch.replay import Replay
from shards.inspect.digest import of_database
from shards.inspect.digest_parts import xor
from tests.differential.test_effects import split
from tests.sim.requests import DATABASES
from tests.sim.router import MovingWorld
from tests.sim.sharers import Call, Sharer, live
from tests.sim.world import Options, SimShard
from tests.support.resp_client import ReplySplitter, encode
from tests.support.shard import TABLE
from tests.support.snapshots import save

MERGE_CHANCE = 0.1


class Script(Sharer):
    """A client that sends the given pipelines, each after the previous one has been answered."""

    def __init__(
        self, world: Primary, pipelines: Iterable[Sequence[Call]], worker: Any = None
    ) -> None:
        self.pipelines = [list(calls) for calls in pipelines if calls]
        self.replies: list[bytes] = []
        self.splitters: dict[Any, ReplySplitter] = {}
        world.scripts.append(self)
        worker = worker or world.random.choice(world.workers)
        super().__init__(world, worker, len(world.scripts), tuple, self._heard)
        self.quota = sum(map(len, self.pipelines))

    def pipeline(self) -> list[Call]:
        return self.pipelines.pop(0)

    def flush_session(self, session: Any) -> None:
        """Take the output of `session`, and pass each complete reply to the `heard` callback.

        A partial reply is buffered until the rest arrives.
        """
        splitter = self.splitters.setdefault(session, ReplySplitter())
        splitter.feed(session.take_output())
        whole = b"".join(iter(splitter.take, None))
        super().flush_session(SimpleNamespace(take_output=lambda: whole))

    def _heard(self, call: Call, reply: bytes) -> None:
        self.replies.append(reply)


class Primary(MovingWorld):
    """A sharded primary, together with a single-shard replica that applies its stream.

    `on_applied` is called after each command or transaction that the replica applies.
    """

    def __init__(self, seed: int, directory: Path, ring_bytes: int = 4096) -> None:
        super().__init__(seed, Options(clients=0, deaths=0, hang_ups=0), directory, moves=0)
        self.scripts: list[Sharer] = []
        self.merger = Merger(TABLE)
        self.producers: list[Producer] = []
        for shard in self.shards:
            ring = Ring(bytearray(HEADER_BYTES + ring_bytes))
            self.merger.add(ring)
            self.producers.append(Producer(ring))
            self.producers[-1].attach(shard.keyspace, published=True)
        self.stream: list[list[bytes]] = []
        self.on_applied: Callable[[], object] = int
        self.full_sync()

    def topology(self) -> Topology:
        """Return the topology, with the replicator (the replication process) as an extra worker.

        When a replicator is listed, cross-shard writes take extra locks. Those locks are needed to
        merge the shards' writes into one replication stream.
        """
        topology = super().topology()
        topology.workers.append((REPLICATOR, 1))
        return topology

    def full_sync(self) -> None:
        """Replace the replica with a new one, loaded from a snapshot of every shard.

        No transaction may be in flight.
        """
        self.drain()
        self.merger.reselect()
        self.selected = b"invalid"
        self.replica = SimShard(self, len(self.shards), 1)
        runner = self.replica.executor.runner
        runner.set_slots(None)
        for shard in self.shards:
            assert RdbLoader(self.replica.keyspace, save(shard.keyspace), preamble=True).step(10**9)
        runner.context.scripts.functions.restore(libraries(self.shards[0]), b"FLUSH")

    def merge(self) -> None:
        unit: list[list[bytes]] = []
        for args in split(self.merger.merge(self.rounds.admitted(len(self.shards)))):
            unit.append(args)
            if args == [b"EXEC"] or (unit[0] != [b"MULTI"] and args[0] != b"SELECT"):
                self._apply(unit)
                unit = []
        assert not unit
        self.merger.check()
        shard = self.random.choice(self.shards)
        if shard.stopped_until_us <= self.clock.now_us:
            self.producers[shard.index].flush()

    def _apply(self, unit: list[list[bytes]]) -> None:
        data = b""
        for args in unit:
            if args[0] == b"SELECT":
                self.selected = args[1]
                continue
            self.stream.append(args)
            if args not in ([b"MULTI"], [b"EXEC"]):
                data += encode("SELECT", self.selected) + encode(*args)
        replay = Replay(self.replica.executor.runner, data)  # it refuses internal commands
        replay.step(0)
        assert replay.first_error is None, unit
        self.on_applied()

    def drain(self) -> None:
        """Merge the shards' pending replication records, and apply them all to the replica."""
        self.merge()
        while not self.merger.idle:
            unflushed = [producer for producer in self.producers if not producer.flush()]
            self.merge()
            assert unflushed or self.merger.merged >= self.rounds.latest() or self.clock.step()

    def run_until(self, condition: Callable[[], object] = bool) -> None:
        """Run the simulation until `condition()` is true or no event is left.

        The default condition is never true. Between events, the shards' replication records are
        occasionally merged and applied to the replica.
        """
        while not condition() and self.clock.step():
            if self.random.random() < MERGE_CHANCE:
                self.merge()

    def call(self, *calls: Call) -> list[bytes]:
        """Send a pipeline and return its replies."""
        client = Script(self, [calls])
        self.run_until(lambda: len(client.replies) == len(calls))
        return client.replies

    def expire_actively(self) -> None:
        self.random.choice(self.shards).expire_keys()

    def wait(self, delay_us: int) -> None:
        self.clock.after(delay_us, int)
        self.run_until()

    def move(self, slots: list[int], shard: int) -> None:
        self.loop.call_soon(lambda: self.jobs.append(self.moves.begin(sorted(slots), shard)))
        self.wake(self.loop)
        self.run_until()

    def finish(self) -> None:
        """Run the simulation until it is idle, then check that the replica matches the primary.

        The comparison includes keys that have expired but are still stored.
        """
        self.run_until()
        live(self, self.scripts)
        assert all(job.state == "done" for job in self.jobs)
        self.drain()
        for database in range(DATABASES):
            sizes = [shard.keyspace.size(database) for shard in self.shards]
            assert self.replica.keyspace.size(database) == sum(sizes)
            digests = [digest(shard, database) for shard in self.shards]
            assert digest(self.replica, database) == reduce(xor, digests)
        assert sorted(libraries(self.replica)) == sorted(libraries(self.shards[0]))


def libraries(shard: SimShard) -> list[bytes]:
    return list(shard.executor.runner.context.scripts.functions.codes)


def digest(shard: SimShard, database: int) -> bytes:
    runner = shard.executor.runner
    runner.freeze_time(shard.world.clock.now_ms())
    runner.context.database = database
    return of_database(runner.context)
