"""Runs MIGRATE for clients that connect directly to a shard, in cluster mode.

The shard keeps serving clients during the transfer, so the keys must be protected from writes. It
locks them, sends them to the target, deletes those that arrived, and then unlocks them. With COPY,
nothing is deleted, so it just reads all the keys at once.

If the slot is migrating and the target is another shard of this same server, an I/O worker moves
the keys instead (router/worker/commands/key_moves.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from protocol.errors import CommandError
from protocol.slots import key_slot
from sessions.cluster.targets import BROKEN, Migration, Value, migrate

if TYPE_CHECKING:
    from sessions.cluster.cluster import Cluster
    from sessions.host.barriers import Barriers
    from shards.execution.batch.executor import Executor
    from shards.lane.effects import Gathering

    Call = Callable[[Sequence[bytes], int, Gathering | None], bytes]  # ShardPort.call

RESP = 2
NULL = b"$-1\r\n"


class LockedKeys:
    """Locks, reads and deletes the keys that one MIGRATE command sends from this shard.

    Pass it to `migrate` as the source of the keys, and call `release` afterwards.
    """

    def __init__(
        self,
        host: Barriers,
        executor: Executor,
        call: Call,
        *,
        copy: bool,
        record: Gathering | None,
    ) -> None:
        self.host = host
        self.executor = executor
        self.call = call  # runs a command on this shard
        self.record = record  # collects the writes of the enclosing EXEC, if any
        # COPY deletes nothing, and an EXEC has already locked the whole shard.
        self.locks = not copy and record is None
        self.ticket: Any = None  # shards.execution.state.locks.Ticket

    async def has_any(self, keys: Sequence[bytes]) -> bool:
        context = self.executor.runner.context
        return any(context.keyspace.type(0, key, counted=False) for key in keys)

    async def read(self, keys: Sequence[bytes], older: bool) -> list[Value]:
        if self.locks and self.ticket is None:
            granted = self.host.loop.create_future()
            self.ticket = self.executor.lock_keys(
                dict.fromkeys(keys, True), lambda _: granted.set_result(None)
            )
            if not self.ticket.granted:
                await granted
        form = b"1" if older else b"0"
        answers = [self.call([b"SHARDIS.DUMP", key, form], RESP, None) for key in keys]
        return [
            Value.of(key, answer[answer.index(b"\n") + 1 : -2])
            for key, answer in zip(keys, answers, strict=True)
            if answer != NULL
        ]

    async def delete(self, keys: Sequence[bytes]) -> None:
        self.call([b"DEL", *keys], RESP, self.record)

    def release(self) -> None:
        """Unlock the keys that `read` locked, if any."""
        if self.ticket is not None:
            self.executor.unlock(self.ticket)
            self.host.schedule_flush()


class Migrator:
    """Runs MIGRATE for the clients of shard `index`."""

    def __init__(
        self, host: Barriers, executor: Executor, call: Call, cluster: Cluster, index: int
    ) -> None:
        self.host = host
        self.executor = executor
        self.call = call
        self.cluster = cluster
        self.index = index

    async def migrate_keys(self, args: list[bytes], record: Gathering | None = None) -> bytes:
        """Run MIGRATE and return its raw reply. Raises CommandError.

        Inside an EXEC, `record` collects the transaction's writes.
        """
        migration = Migration.parse(args)
        if record is None and not migration.copy:
            reply = await self._move_inside(migration)
            if reply:
                return reply
        keys = LockedKeys(self.host, self.executor, self.call, copy=migration.copy, record=record)
        try:
            return await migrate(self.host.targets, migration, keys, asking=True)
        finally:
            keys.release()

    async def _move_inside(self, migration: Migration) -> bytes:
        """Have a worker move the keys, if their slot is migrating to a shard of this server.

        Return MIGRATE's raw reply, or b"" if the target is not such a shard. Raises CommandError.
        """
        slots = {key_slot(key) for key in migration.keys[:1]}
        if not any(slot in slots for slot, _, _ in self.cluster.open):
            return b""
        target = self.cluster.by_id.get(await self.host.targets.node_of(migration), self.index)
        if target == self.index:
            return b""
        assert self.host.control is not None
        reply: bytes | None = await self.host.control.request(
            {
                "op": "move-keys",
                "keys": list(migration.keys),
                "source": self.index,
                "target": target,
                "replace": migration.replace,
            }
        )
        if reply is None:  # the worker died, so the keys may or may not have moved
            raise CommandError(BROKEN % b"reading")
        return reply
