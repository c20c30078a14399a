"""MIGRATE at the endpoint: keys of any shards go to another server, which may take its time.

They are locked from the moment at which they are read until those that have arrived are deleted.
Nobody else waits meanwhile, but for commands that concern all keys, and what comes behind these.
Keys that are copied are read at one moment, and locked no longer.
"""

from __future__ import annotations

from collections.abc import Sequence

from router.worker.transactions.merge import integer, is_null
from router.worker.transactions.scope import Shards
from router.worker.transactions.transactions import Transaction, bulk
from sessions.cluster.targets import Migration, Value, migrate


class LockedKeys:
    """The keys of one MIGRATE: sessions.targets.Source."""

    def __init__(self, shards: Shards, *, copy: bool) -> None:
        self.shards = shards
        self.copy = copy
        self.transaction: Transaction | None = None

    async def has_any(self, keys: Sequence[bytes]) -> bool:
        transaction = self.shards.transaction(dict.fromkeys(keys, False))
        try:
            answers = await transaction.lock(
                quiet={
                    shard: [[b"EXISTS", key] for key in group]
                    for shard, group in transaction.groups.items()
                }
            )
        finally:
            transaction.release()
        return any(integer(answer) for found in answers.values() for answer in found)

    async def read(self, keys: Sequence[bytes], older: bool) -> list[Value]:
        groups: dict[int, list[bytes]] = {}
        for key in dict.fromkeys(keys):
            groups.setdefault(self.shards.of(key), []).append(key)
        form = b"1" if older else b"0"
        calls = {
            shard: [[b"SHARDIS.DUMP", key, form] for key in group]
            for shard, group in groups.items()
        }
        if self.transaction is None:
            self.transaction = self.shards.transaction(dict.fromkeys(keys, not self.copy))
            answers = await self.transaction.lock(reads=calls)
        else:
            hop, flags = self.transaction.hop, self.transaction.flags
            answers = {shard: await hop(shard, (flags, calls[shard])) for shard in calls}
        if self.copy:
            self.release()
        found = {
            key: answer
            for shard, group in groups.items()
            for key, answer in zip(group, answers[shard], strict=True)
        }
        return [Value.of(key, bulk(found[key])) for key in keys if not is_null(found[key])]

    async def delete(self, keys: Sequence[bytes]) -> None:
        assert self.transaction is not None
        parts: dict[int, list[bytes]] = {}
        for key in keys:
            parts.setdefault(self.shards.of(key), [b"DEL"]).append(key)
        await self.transaction.commit({shard: [words] for shard, words in parts.items()})

    def release(self) -> None:
        """Let the keys go, if they are held."""
        if self.transaction is not None:
            self.transaction.release()
            self.transaction = None


async def migrate_keys(shards: Shards, args: list[bytes]) -> bytes:
    """The raw reply of MIGRATE. Raises CommandError, ShardLost."""
    migration = Migration.parse(args)
    keys = LockedKeys(shards, copy=migration.copy)
    asking = bool(shards.settings.get("cluster-enabled"))
    try:
        return await migrate(shards.host.targets, migration, keys, asking=asking)
    finally:
        keys.release()
