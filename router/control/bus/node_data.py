"""Carries out the cluster bus's requests that involve this server's workers and shards.

With `cluster-member server`, the whole server is one cluster node, and a separate bus process talks
to the other nodes. That process has no keys or clients. So it asks the router to publish the
cluster's state, to count and delete keys, and to deliver pub/sub messages.
"""

from __future__ import annotations

import asyncio
import contextlib
from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import compress
from operator import add, itemgetter
from typing import Final

from actors.ipc.messages import CountKeys, DeleteSlots, Deliver, Published, ViewChanged
from protocol.errors import LOADING, CommandError
from protocol.slots import SLOTS
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.slot_migration.mover import SlotMover
from sessions.cluster.shared_view import SharedView
from sessions.cluster.view import ClusterView

RETRY_SECONDS: Final = 0.1
REORDER_SECONDS: Final = 0.001
FLUSH_WAIT_SECONDS: Final = 2.0
"""How long `flush` waits. The limit avoids a deadlock with an EXEC that has caused the flush."""


class NodeData:
    """Gives the cluster bus process access to this server's keys, subscribers and routing state.

    Before the server accepts clients, set `to_bus` to a function that sends pub/sub messages to
    that process.
    """

    def __init__(self, supervisor: Supervisor, moves: SlotMover) -> None:
        self.shared_view = SharedView()
        self.is_up = False  # `view.ok`, without decoding a view that the bus has published
        self.to_bus: Callable[[list[Published]], None] = lambda messages: None
        self._supervisor = supervisor
        self._outgoing: list[tuple[int, Published]] = []
        self._sender: asyncio.Task[None] | None = None
        self._deletions: set[asyncio.Task[None]] = set()
        moves.ownership.is_open = self._is_open

    @property
    def view(self) -> ClusterView:
        return self.shared_view.read()[1]

    def _is_open(self, slot: int) -> bool:
        return any(slot == one for one, _ in (*self.view.migrating, *self.view.importing))

    async def publish_view(self, view: ClusterView, lost_slots: Sequence[int] = ()) -> bool:
        """Send the cluster's new state to the workers and shards, and wait for the responsive ones.

        Return True if all shards confirm that they have no keys in `lost_slots`, the slots that
        this node no longer owns. This takes no locks.
        """
        before, self.is_up = self.view, view.ok
        self.shared_view.publish(view)
        supervisor = self._supervisor
        shards = list(supervisor.shards)
        are_ready = all(shard.ready for shard in shards)
        message = ViewChanged(op="cluster-view", before=before.encode(), lost_slots=[*lost_slots])
        answers = await supervisor.ask([*shards, *supervisor.workers], message, patient=False)
        return are_ready and all(has_keys is False for has_keys in answers[: len(shards)])

    async def key_counts(self, slots: list[int] | None = None) -> Sequence[int]:
        """Return the number of keys in each of `slots`, or in every slot if `slots` is None.

        Raises CommandError if a shard is down.
        """
        shards = [shard for shard in self._supervisor.shards if shard.joined]
        if not all(shard.ready for shard in shards):
            raise CommandError(LOADING)
        totals = [0] * (SLOTS if slots is None else len(slots))
        request: CountKeys = {"op": "slots-count", "database": 0, "slots": slots}
        for counts in await self._supervisor.ask(shards, request):
            if counts is None:
                raise CommandError(LOADING)
            totals = list(map(add, totals, array("I", counts), strict=False))
        return totals

    async def delete_slots(self, slots: Iterable[int]) -> None:
        """Start deleting the keys in `slots`, which now belong to other cluster nodes.

        Call `publish_view` first, so that the shards know the new owners.
        """
        # Do not wait: until we reply, the bus does not renew this node's lease for serving keys.
        self._start_deletion(list(slots))

    async def flush(self) -> None:
        """Start deleting all keys, and wait up to FLUSH_WAIT_SECONDS for that to finish.

        If the deletion takes longer, it continues in the background.
        """
        await asyncio.wait([self._start_deletion(None)], timeout=FLUSH_WAIT_SECONDS)

    def _start_deletion(self, slots: list[int] | None) -> asyncio.Task[None]:
        task = asyncio.create_task(self._delete(slots))
        self._deletions.add(task)
        self.shared_view.deletions[0] = len(self._deletions)
        task.add_done_callback(self._end_deletion)
        return task

    def _end_deletion(self, task: asyncio.Task[None]) -> None:
        self._deletions.discard(task)
        self.shared_view.deletions[0] = len(self._deletions)

    async def _delete(self, slots: list[int] | None) -> None:
        if slots is not None:
            with contextlib.suppress(CommandError):
                slots = list(compress(slots, await self.key_counts(slots)))
        message = DeleteSlots(op="cluster-delete", slots=slots)
        while slots != []:
            workers = [one for one in self._supervisor.workers if one.ready and not one.is_stuck]
            if any(await self._supervisor.ask(workers[:1], message)):
                return
            await asyncio.sleep(RETRY_SECONDS)

    async def deliver(self, messages: Iterable[Published]) -> None:
        """Deliver pub/sub messages from other nodes to this node's subscribers.

        The messages are sent to just one shard, because every shard knows all subscribers.
        """
        supervisor = self._supervisor
        shards = [one for one in supervisor.shards if one.ready and not supervisor.is_deaf(one)]
        message = Deliver(op="cluster-deliver", messages=list(messages))
        await supervisor.ask(shards[:1], message, patient=False)

    def relay(self, messages: list[tuple[int, Published]]) -> None:
        """Queue a shard's pub/sub messages for the bus.

        Each comes with its publication time in nanoseconds, which orders it among the other shards'
        messages.
        """
        self._outgoing += messages
        if self._sender is None or self._sender.done():
            self._sender = asyncio.create_task(self._send_outgoing())

    async def _send_outgoing(self) -> None:
        while self._outgoing:
            # Any message published before these has already been written to some shard's control
            # link. Sleep twice to receive it: the event loop polls all links between two timers,
            # however late the first one fires.
            newest = max(time_ns for time_ns, _ in self._outgoing)
            for _ in range(2):
                await asyncio.sleep(REORDER_SECONDS)
            self._outgoing.sort(key=itemgetter(0))
            end = bisect_right(self._outgoing, newest, key=itemgetter(0))
            due, self._outgoing = self._outgoing[:end], self._outgoing[end:]
            self.to_bus([message for _, message in due])
