"""Keeps a slot migration invisible to a worker's blocked and WATCHing clients.

A client in BLPOP waits in a queue on its key's shard. When the key's slot moves, the client must
join the queue on the new shard without losing its place. WATCHes must follow their keys too.

The router pauses the slots while they change owner. A client that is blocked on a paused slot is
*displaced*: it ignores wake-ups until the move is over. The router asks the worker for these steps:

Before the pause:
    count     Return the number of affected clients and their keys, to predict the pause's length.
    idle      Wait until clients displaced by an earlier attempt are back in their queues.
    awaited   Find the clients blocked on the moving slots, and return the slots of all their keys.

During the pause:
    watch     Copy the WATCHes on the moving slots to the new shard (transactions/watches.py).
    requeue   Once the slots have moved, put the displaced clients back in their queues, in the
              order in which they blocked. Return whether there are any.
    resume    Once all workers have finished `requeue`, let those clients be woken again.

Before an emptied shard is removed:
    leave     Drop the WATCHes that remain on it.

If the pause ends before the router has asked for `requeue` and `resume`, the worker runs both steps
by itself.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from actors.ipc.messages import HandoverStep
from protocol.errors import CommandError
from protocol.slots import key_slot
from router.worker.blocking.waits import REROUTE, BlockedClients, Wait
from router.worker.transactions.async_transaction import AsyncTransaction, Step
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.shard_client import ShardLost
from router.worker.transactions.watches import follow_moved_keys, leave_shard, watch_in_target
from sessions.host.clients import sessions_of


class Handover:
    def __init__(self, context: TransactionContext, blocked: BlockedClients) -> None:
        self._blocked = blocked
        self._context = context
        self._in_order = asyncio.Lock()
        self._is_resuming = False
        blocked.on_released = self._resume_soon

    def answer(self, message: HandoverStep) -> Any:
        shards = self._context.shard_client
        match message["step"]:
            case "awaited":
                return self._blocked.awaited_slots(message["slots"])
            case "idle":
                return self._idle()
            case "count":
                return self._count(message["slots"])
            case "watch":
                return watch_in_target(shards, message["slots"], message["shard"])
            case "requeue":
                follow_moved_keys(shards)
                return self._collect(message["shards"])
            case "leave":
                return leave_shard(shards, message["shard"])
            case "resume":
                self._blocked.held = None
                return self._resume()

    async def _idle(self) -> None:
        async with self._in_order:
            pass

    def _count(self, slots: bytes) -> list[int]:
        keys = [len(wait.keys) for wait in self._blocked.waits.values() if wait.uses(slots)]
        keys += (
            len(session.watched)
            for session in sessions_of(self._context.dispatcher)
            if session.watched and any(slots[key_slot(key)] for _, key in session.watched)
        )
        return [len(keys), sum(keys)]

    def redirect(self, waits: Iterable[Wait]) -> None:
        """Unblock the clients in `waits` whose slot this cluster node no longer serves.

        Their commands are routed again, so they get a redirection or an error. This affects only
        commands that first blocked in a shard, and were then handed over to this worker.
        """
        gate = self._context.dispatcher.gate
        if gate is None:
            return
        view = gate.refresh().view
        for wait in waits:
            is_ours = view.ok and view.owner(key_slot(wait.keys[0])) == view.myself
            if wait.is_returned and not is_ours:
                wait.stop(REROUTE)

    async def _collect(self, sources: list[int]) -> bool:
        # Make a round trip to each source shard, so that all the blocked commands that it has
        # handed back have arrived.
        with (
            contextlib.suppress(CommandError, ShardLost),
            AsyncTransaction(self._context, {shard: {} for shard in sources}) as transaction,
        ):
            await transaction.look()
        async with self._in_order:
            await self._requeue(even_held=True)
        return bool(self._blocked.displaced)

    def _resume_soon(self) -> None:
        if not self._is_resuming:
            self._is_resuming = True
            self._blocked.host.spawn(self._resume())

    async def _resume(self) -> None:
        displaced = self._blocked.displaced
        async with self._in_order:
            self._is_resuming = False
            await self._requeue(even_held=False)
            waits = [wait for wait, queued in displaced.items() if queued and not wait.is_held]
            ids = defaultdict(list)
            for wait in waits:
                del displaced[wait]
                if not wait.shards:  # in no wait queue: it polls during a key-by-key migration
                    wait.wake()
                for shard in wait.shards:
                    ids[shard].append(b"%d" % wait.id)
            if not await self._run([(at, [b"SHARDIS.TURN", b"RESUME", *ids[at]]) for at in ids]):
                for wait in waits:
                    wait.put_off()

    async def _requeue(self, *, even_held: bool) -> None:
        displaced = self._blocked.displaced
        waits = [
            wait
            for wait, queued in displaced.items()
            if not queued and (even_held or not wait.is_held)
        ]
        steps: list[Step] = []
        places = []
        for wait in sorted(waits, key=lambda wait: wait.queued_ns):
            displaced[wait] = True
            for shard, command in wait.take_places().items():
                steps.append((shard, command))
                places.append((wait, shard))
        if not await self._run(steps):
            for wait in waits:
                displaced.pop(wait, None)
                wait.put_off()
        for wait, shard in places:
            # The client stopped waiting meanwhile, possibly before it was requeued. Remove it
            # again.
            if shard not in wait.shards:
                self._context.dispatcher.send_turn(shard, wait.id, True)

    async def _run(self, steps: list[Step]) -> bool:
        """Run (shard, command) pairs in one transaction. Return False if a shard is unavailable."""
        try:
            with AsyncTransaction(self._context, {shard: {} for shard, _ in steps}) as transaction:
                await transaction.look(steps)
        except CommandError, ShardLost:
            return False
        return True
