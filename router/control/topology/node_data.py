"""What the cluster bus needs from the workers and shards of a `cluster-member server` node."""

from __future__ import annotations

import asyncio
import contextlib
from array import array
from collections.abc import Callable, Iterable, Sequence
from operator import add, itemgetter
from typing import Final

from protocol.errors import LOADING, CommandError
from protocol.slots import SLOTS
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.moves import Moves
from sessions.cluster.messages import DeleteSlots, Deliver, Published, SetView
from sessions.cluster.routes import NO_CLUSTER
from sessions.cluster.view import ClusterView

RETRY_SECONDS: Final = 0.1
DELETE_WAIT_SECONDS: Final = 2.0
"""After this, a deletion continues in the background. It may be waiting for the caller's EXEC."""


class NodeData:
    """Set `view` before the first process starts, and `to_bus` before clients are served."""

    def __init__(self, supervisor: Supervisor, moves: Moves) -> None:
        self.view = NO_CLUSTER
        self.to_bus: Callable[[list[Published]], None] = lambda messages: None
        self._supervisor = supervisor
        self._outgoing: list[tuple[int, Published]] = []
        self._deletions: set[asyncio.Task[None]] = set()
        moves.ownership.is_open = self._is_open

    def _is_open(self, slot: int) -> bool:
        return any(slot == one for one, _ in (*self.view.migrating, *self.view.importing))

    async def publish_view(self, view: ClusterView) -> None:
        """Return once every responsive process routes by this view. Takes no locks."""
        self.view = view
        supervisor = self._supervisor
        message = SetView(op="cluster-view", view=view.encode())
        await supervisor.ask([*supervisor.shards, *supervisor.workers], {**message}, patient=False)

    async def key_counts(self) -> Sequence[int]:
        """The number of keys in each slot. Raises CommandError unless every shard can tell."""
        shards = [shard for shard in self._supervisor.shards if shard.joined]
        if not all(shard.ready for shard in shards):
            raise CommandError(LOADING)
        totals = [0] * SLOTS
        for counts in await self._supervisor.ask(shards, {"op": "slots-count", "database": 0}):
            if counts is None:
                raise CommandError(LOADING)
            totals = list(map(add, totals, array("I", counts)))
        return totals

    async def delete_slots(self, slots: Iterable[int]) -> None:
        """Delete the keys of slots that the published view assigns to other nodes."""
        await self._start_deletion(list(slots))

    async def flush(self) -> None:
        """Delete all keys."""
        await self._start_deletion(None)

    async def _start_deletion(self, slots: list[int] | None) -> None:
        task = asyncio.create_task(self._delete(slots))
        self._deletions.add(task)
        task.add_done_callback(self._deletions.discard)
        await asyncio.wait([task], timeout=DELETE_WAIT_SECONDS)

    async def _delete(self, slots: list[int] | None) -> None:
        if slots is not None:
            with contextlib.suppress(CommandError):
                counts = await self.key_counts()
                slots = [slot for slot in slots if counts[slot]]
        message = DeleteSlots(op="cluster-delete", slots=slots)
        while slots != []:
            workers = [one for one in self._supervisor.workers if one.ready and not one.is_stuck]
            if any(await self._supervisor.ask(workers[:1], {**message})):
                return
            await asyncio.sleep(RETRY_SECONDS)

    async def deliver(self, messages: Iterable[Published]) -> None:
        """Give messages from other nodes to local subscribers. Any shard knows them all."""
        supervisor = self._supervisor
        shards = [one for one in supervisor.shards if one.ready and not supervisor.is_deaf(one)]
        message = Deliver(op="cluster-deliver", messages=list(messages))
        await supervisor.ask(shards[:1], {**message}, patient=False)

    def relay(self, messages: list[tuple[int, Published]]) -> None:
        """Pass a shard's messages to the bus, in order with those that other shards have sent."""
        if not self._outgoing:
            asyncio.get_running_loop().call_soon(self._send_outgoing)
        self._outgoing += messages

    def _send_outgoing(self) -> None:
        outgoing, self._outgoing = self._outgoing, []
        if outgoing:
            self.to_bus([message for _, message in sorted(outgoing, key=itemgetter(0))])
