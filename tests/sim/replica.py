"""A simulated replica that receives a replication stream in random pieces.

The worker with the highest index applies the stream.
"""

from __future__ import annotations

import asyncio

from replication.history import History
from replication.replica.connection import LOST, Connection
from replication.replica.errors import LinkError
from replication.status import LinkStatus
from router.worker.replica.applier import Applier
from shards.replica.replica import ShardReplica
from tests.sim.world import Options, World

CALM = Options(clients=0, deaths=0, hang_ups=0)


class Follower:
    def __init__(self, world: World, stream: bytes, piece_bytes_max: int = 300) -> None:
        self.world = world
        self.worker = world.workers[-1]
        self.history = History()
        self.history.begin()
        self.forwarded: list[bytes] = []
        self.history.on_append = self.forwarded.append
        self.status = LinkStatus()
        self.error: LinkError | None = None
        for shard in world.shards:
            ShardReplica(shard.executor.runner)
            shard.keyspace.replica = True
        self.worker.host.settings.update(
            {"propagation-error-behavior": "panic", "replica-read-only": True}
        )
        self.task = self.worker.host.spawn(self._follow(stream, piece_bytes_max))
        self.worker.wake()

    async def _follow(self, stream: bytes, piece_bytes_max: int) -> None:
        connection = Connection(self.status)
        applier = Applier(self.worker.host, self.history, self.status, connection, int)
        self.worker.host.spawn(self._send(connection, stream, piece_bytes_max))
        try:
            await applier.run()
        except LinkError as error:
            self.error = None if str(error) == LOST else error

    async def _send(self, connection: Connection, stream: bytes, piece_bytes_max: int) -> None:
        while stream:
            size = self.world.random.randint(1, piece_bytes_max)
            connection.data_received(stream[:size])
            stream = stream[size:]
            await asyncio.sleep(self.world.random.random() / 1000)
        connection.close()

    def finish(self) -> Follower:
        while self.world.clock.step():
            pass
        if self.worker.alive:
            self.task.result()
        return self
