"""Implements MIGRATE for keys that may be on several shards.

The keys stay locked from when they are read until they are deleted. A slow target server therefore
delays every command that needs one of them, and any commands queued behind those. With COPY, the
keys are unlocked as soon as they have been read.
"""

from __future__ import annotations

from collections.abc import Sequence

from router.worker.commands.key_moves import migrate_inside
from router.worker.transactions.merge import bulk, integer, is_null
from router.worker.transactions.needs import Needs
from router.worker.transactions.scope import Shards
from sessions.cluster.targets import Migration, Value, migrate


class LockedKeys:
    """Locks, reads and deletes the keys that one MIGRATE command sends to another server.

    Inside an EXEC or a script, it takes no locks, because the keys are already locked.
    """

    def __init__(self, shards: Shards, *, copy: bool) -> None:
        self.shards = shards
        self.copy = copy

    async def _lock(self, keys: Sequence[bytes], *, exclusive: bool) -> None:
        if not self.shards.transaction.is_granted:
            self.shards.begin(Needs(dict.fromkeys(keys, exclusive)))
        await self.shards.locate(keys)

    async def has_any(self, keys: Sequence[bytes]) -> bool:
        await self._lock(keys, exclusive=False)
        found = await self.shards.look(*([b"EXISTS", key] for key in keys))
        self.release()
        return any(map(integer, found))

    async def read(self, keys: Sequence[bytes], older: bool) -> list[Value]:
        shards = self.shards
        await self._lock(keys, exclusive=not self.copy)
        steps = {key: (shards.of(key), [b"SHARDIS.DUMP", key, b"%d" % older]) for key in keys}
        found = dict(zip(steps, await shards.transaction.run([*steps.values()]), strict=True))
        if self.copy:
            self.release()
        return [Value.of(key, bulk(found[key])) for key in keys if not is_null(found[key])]

    async def delete(self, keys: Sequence[bytes]) -> None:
        parts: dict[int, list[bytes]] = {}
        for key in keys:
            parts.setdefault(self.shards.of(key), [b"DEL"]).append(key)
        await self.shards.transaction.write(list(parts.items()))

    def release(self) -> None:
        if not self.shards.transaction.is_block:
            self.shards.transaction.release()


async def migrate_keys(shards: Shards, args: list[bytes]) -> bytes:
    """Run MIGRATE, and return its raw reply. Raises CommandError, ShardLost."""
    migration = Migration.parse(args)
    if shards.dispatcher.open_slots is not None and not shards.transaction.is_block:
        reply = await migrate_inside(shards.context, shards.host.targets, migration)
        if reply is not None:
            return reply
    keys = LockedKeys(shards, copy=migration.copy)
    asking = bool(shards.settings.get("cluster-enabled"))
    try:
        return await migrate(shards.host.targets, migration, keys, asking=asking)
    finally:
        keys.release()
