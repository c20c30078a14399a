"""Applies cluster changes in a worker, and deletes the keys of slots this node no longer owns.

This is used only with the setting `cluster-member server`, where the whole server is one node of a
Redis Cluster.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from actors.ipc.messages import DeleteSlots, ViewChanged
from actors.ipc.page import SharedPage
from protocol.errors import CommandError
from protocol.replies import elements
from router.worker.host import Host
from router.worker.transactions.async_transaction import EXCLUSIVE, AsyncTransaction
from router.worker.transactions.merge import bulk
from router.worker.transactions.shard_client import ShardLost
from sessions.cluster.cluster import Cluster
from sessions.cluster.gate import Gate
from sessions.cluster.shared_view import SharedView
from sessions.cluster.view import ClusterView
from sessions.net.tls_context import migration_context

DELETE_BATCH_KEYS: Final = 256


class WorkerNode:
    def __init__(self, host: Host, page: SharedPage, view: SharedView) -> None:
        self._host = host
        self._gate = Gate(host.native_table, page, view, host.settings)
        host.dispatcher.gate = self._gate
        host.dispatcher.cluster = Cluster.of_server(host.settings)
        host.targets.tls = partial(migration_context, host.settings)
        host.batcher.is_enabled = False  # a batch cannot redirect one of its members

    def answer(self, message: ViewChanged | DeleteSlots) -> Awaitable[bool] | None:
        if message["op"] == "cluster-delete":
            return self._delete(message["slots"])
        subscriptions = self._host.dispatcher.subscriptions
        assert subscriptions is not None
        if any(subscriptions.by_kind):
            before = ClusterView.decode(message["before"])
            subscriptions.leave_slots(self._gate.refresh().reassigned_since(before))
        self._host.handover.redirect(self._host.blocked.waits.values())
        self._host.schedule_flush()
        return None

    async def _delete(self, slots: list[int] | None) -> bool:
        """Delete the keys of these slots, or all keys if None. Return whether that succeeded.

        It uses ordinary commands, which wait for locks and reach the AOF and replicas.
        """
        try:
            if slots is None:
                return await self._step(self._flush)
            for slot in slots:
                while await self._step(partial(self._delete_some, slot)):
                    pass
        except CommandError, ShardLost:
            return False
        return True

    async def _step(self, step: Callable[[], Awaitable[bool]]) -> bool:
        """Run `step`, which deletes some keys, and return its result.

        As with a client's command, the step first waits until no slots are paused for a migration,
        and a new pause waits for the step to finish.
        """

        async def admitted() -> bool:
            await self._host.clients.slots_released()
            return await step()

        task: Any = self._host.spawn(admitted())
        self._host.barriers.add(task)
        task.add_done_callback(self._host.barriers.discard)
        return bool(await task)

    async def _delete_some(self, slot: int) -> bool:
        """Delete one batch of keys from a slot that this node no longer owns.

        Return whether there may be more to delete.
        """
        host = self._host
        shard = host.dispatcher.shard_of(slot)
        query = [b"CLUSTER", b"GETKEYSINSLOT", b"%d" % slot, b"%d" % DELETE_BATCH_KEYS]
        keys = [bulk(key) for key in elements(await self._call(shard, query)) or ()]
        routes = self._gate.refresh()
        is_back = routes.view.owner(slot) == routes.view.myself or slot in routes.importing
        if not keys or is_back or routes.view.primary >= 0:
            return False
        await self._call(shard, [b"UNLINK", *keys])
        return len(keys) == DELETE_BATCH_KEYS

    async def _call(self, shard: int, args: list[bytes]) -> bytes:
        reply = await self._host.shard_client.call(shard, args)
        if reply.startswith(b"-"):
            raise CommandError(reply[1:-2])
        return reply

    async def _flush(self) -> bool:
        shards = range(self._host.dispatcher.shard_count)
        locks: dict[int, dict[bytes, bool]] = {shard: {} for shard in shards}
        with AsyncTransaction(self._host.transactions, locks, EXCLUSIVE) as transaction:
            await transaction.write([(shard, [b"FLUSHDB", b"ASYNC"]) for shard in shards])
        return True
