"""Batches of EXECs on hot keys, which the native coordinator would run one lock hold at a time.

Each of their commands has its keys in one shard, so nothing needs to be copied or rehearsed: the
parts are concatenated, sent with the lock request, and committed.
"""

from __future__ import annotations

from typing import Final

from protocol.commands import CommandTable
from protocol.probes import AWAITED
from router.worker.batching.batch import Batch, flagged
from router.worker.batching.members import (
    Member,
    in_command_order,
    joined,
    keys_by_shard,
    with_keys,
)

BACKOFF_EXECS: Final = 256


class ExecRunner:
    """See the module, and `Runner` in batcher.py."""

    def __init__(self, table: CommandTable) -> None:
        self._probe = table["SHARDIS.PROBE"]

    def admit(self, member: Member) -> bool:
        return member.is_small_write and not member.session.watched and member.take_exec()

    async def run(self, batch: Batch) -> bytes:
        members, transaction = batch.members, batch.begin()
        keys = keys_by_shard(members)
        answers = await transaction.lock_named(
            {shard: with_keys(some, self._probe) for shard, some in keys.items()},
            batch.context.dispatcher.parts_of(*joined(members)),
        )
        # Blocked clients are served when the locks are released, which must be after each EXEC.
        awaited = {key for key, flags in flagged(keys, answers).items() if flags & AWAITED}
        if awaited:
            batch.context.coordinator.unbatched = BACKOFF_EXECS
            if len(members) > 1:
                batch.expel(one for one in members if not awaited.isdisjoint(one.keys))
                return b""
        return in_command_order(members, await transaction.commit())
