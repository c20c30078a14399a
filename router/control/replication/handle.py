"""Controls the replicator, the child process that handles replication connections.

It starts that process on first use, sends it requests, and keeps its last reported status.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

from actors.ipc.control import ControlClosed
from replication import orders
from replication.checkpoint import Checkpoint
from replication.history import shared_offset
from replication.status import STATUS_SECONDS_MAX, Status
from router.control.stats.cache_limit import reserved
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor

START_BYTES: Final = 40 << 20
SHARDED_START_BYTES: Final = 50 << 20
"""The process and the buffers of its first full sync, with one shard and with several."""


class ReplicatorHandle:
    """Starts and stops the replication process (the replicator), and sends it requests (orders).

    `status` is the last status that the process reported. `on_status` is called after each update.
    """

    def __init__(self, supervisor: Supervisor, on_status: Callable[[], None]) -> None:
        self._supervisor = supervisor
        self._on_status = on_status
        self._starting = asyncio.Lock()
        self._orders_sent = 0
        # After a shard crash, returns True if a step-down will end the history (StepDown.begin).
        self.defers_end: Callable[[], bool] = bool
        self.ready = asyncio.Event()
        self.status = Status()
        self.next_start = shared_offset()  # the offset at which a restarted replicator begins
        self.checkpoint = Checkpoint()

    @property
    def child(self) -> Child | None:
        return self._supervisor.replicator

    async def start(self) -> None:
        """Start the replicator. This waits for commands in flight, so never call it inside EXEC."""
        async with self._starting:
            if self.child is None:
                is_sharded = len(self._supervisor.shards) > 1
                async with reserved(SHARDED_START_BYTES if is_sharded else START_BYTES):
                    await self._supervisor.begin_replicator()
        await self.ready.wait()

    async def stop_if_unused(self, is_needed: Callable[[], bool]) -> None:
        """Stop the replication process if it reports being unused and `is_needed()` is False.

        Stopping it speeds up cross-shard writes, which must take locks while it runs.
        """
        async with self._starting:
            if not self.ready.is_set() or is_needed():
                return
            orders_sent = self._orders_sent
            is_unused = (await self.refresh()).is_unused
            if is_unused and orders_sent == self._orders_sent and not is_needed():
                self.ready.clear()
                await self._supervisor.end_replicator()

    async def order(self, order: orders.Order) -> Status:
        """Send an order to the replicator, and return the status that it replies with.

        Raises ControlClosed if the replicator is not running or dies, and ControlFailure if the
        order fails.
        """
        link = self.child.link if self.child is not None else None
        if link is None:
            raise ControlClosed("the replicator is not running")
        self._orders_sent += 1
        return self.receive(await link.start_request(order.encode()))

    def tell(self, order: orders.Order) -> None:
        """Send an order without waiting, if the replicator is running."""
        if self.child is not None and self.child.link is not None:
            self.child.link.notify(order.encode())

    def end_history(self, crashes: int) -> None:
        """Tell the replication process that a shard has crashed, which rules out partial resyncs.

        `crashes` is the number of shard crashes so far.
        """
        # A primary may first try to step down in favor of a replica. That attempt then sends this
        # order when it ends.
        if not self.defers_end():
            self.tell(orders.EndHistory(crashes))

    async def refresh(self, drain_seconds: float = 0) -> Status:
        """Return the replicator's current status, or the last known one if it cannot answer.

        The replicator first waits up to `drain_seconds` for the writes that the shards have already
        executed, so that the reported offset includes them.
        """
        if self.child is not None and self.child.ready:
            message = orders.Describe(drain_seconds).encode()
            (answer,) = await self._supervisor.ask([self.child], message, STATUS_SECONDS_MAX)
            if answer is not None:
                return self.receive(answer)
        return self.status

    async def locate(self, path_of: Callable[[str, int], str]) -> str:
        """Wait until the replication process is listening, and return one of its socket paths.

        `path_of` builds the path from the socket directory and the process's epoch, a number that
        changes with each restart. Raises ControlClosed, ControlFailure.
        """
        await self.ready.wait()
        if not self._supervisor.relinker.repair_directory():
            raise ControlClosed("the socket directory is unavailable")
        await self.order(orders.Listen())
        assert self.child is not None
        return path_of(self._supervisor.plan.directory.path, self.child.epoch)

    def receive(self, fields: dict[str, Any]) -> Status:
        """Decode and return a status that the replicator process has sent.

        It also becomes `self.status`, unless a newer status has been processed already, or the
        replicator has died since sending it.
        """
        status = Status.decode(fields)
        if status.version > self.status.version and self.ready.is_set():
            # The counts for WAIT are valid only for the request that they answer.
            self.status = Status.decode({**fields, "acked_replicas": 0, "fsynced_replicas": 0})
            self._on_status()
        return status

    def died(self, crashes: int) -> None:
        """Reset `status` after the replication process has exited, keeping its offset and stats.

        `crashes` is the number of shard crashes so far.
        """
        if self._supervisor.stopping or self.status.is_unused:
            self.checkpoint.use(False)
        self.ready.clear()
        # The next process continues the same stream if this one left a checkpoint in shared memory.
        # Otherwise it starts at a higher offset than this one ever reached.
        offset = max(self.status.offset, self.next_start[0])
        self.status = Status(
            offset=offset,
            stats=self.status.stats,
            crashes=crashes,
            follower_seen_ms=self.status.follower_seen_ms,
            backup_ms=self.status.backup_ms,
        )
        self._on_status()
