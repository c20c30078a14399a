"""Builds INFO's Keyspace section, without counting a half-applied cross-shard transaction.

The key counts come from the first of these sources that works:

1. The counts that the shards publish in shared memory, if they are consistent with each other.
2. The shards themselves, which are locked and then queried.
3. The published counts even though they may be inconsistent, for example if locking times out.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from actors.ipc.boot import Boot
from actors.ipc.live_counts import ROOM_FOR_DATABASES, keyspace_lines
from protocol.errors import CommandError
from protocol.version import REPORTED
from router.common.info import section_text
from router.worker.transactions.async_transaction import SHARED, AsyncTransaction
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.merge import bulk, is_error
from router.worker.transactions.shard_client import ShardLost

TITLE: Final = section_text("keyspace", "")
WAIT_SECONDS_MAX: Final = 1.0
"""How long to wait for the shards' locks. INFO must still answer when something is stuck."""


class KeyspaceView:
    def __init__(self, boot: Boot, context: TransactionContext) -> None:
        self._page, self._rounds = boot.page, boot.rounds
        self._counts = boot.status_board.counts
        # With too many databases, the key counts do not fit in shared memory.
        self._is_shared = boot.config["databases"] <= ROOM_FOR_DATABASES
        self._context = context

    def section_now(self) -> bytes | None:
        """Build INFO's Keyspace section from the key counts in shared memory.

        Return None if no consistent counts are available there, so that the shards must be asked.
        """
        if not self._is_shared:
            return None
        page = self._page
        records = self._counts.consistent_records(self._rounds, page.shards, page.workers)
        return None if records is None else _section(records)

    async def section(self) -> bytes | None:
        """Return INFO's Keyspace section, locking the shards to count their keys if necessary.

        Return None if the shards do not answer in time and their counts are not in shared memory
        either. The router must then answer the INFO.
        """
        if (text := self.section_now()) is not None:
            return text
        locks: dict[int, dict[bytes, bool]] = {
            shard: {} for shard in range(len(self._context.shard_client.epochs))
        }
        with (
            contextlib.suppress(CommandError, ShardLost, TimeoutError),
            AsyncTransaction(self._context, locks, SHARED) as transaction,
        ):
            async with asyncio.timeout(WAIT_SECONDS_MAX):
                replies = await transaction.look_once([b"SHARDIS.KEYCOUNTS"])
            if not any(map(is_error, replies)):
                return _section(bytearray().join(map(bulk, replies)))
        return _section(self._counts.records(self._page.shards)) if self._is_shared else None


def replace_section(info: bytes, section: bytes) -> bytes:
    """Return the INFO text `info` with its Keyspace section replaced by `section`."""
    parts = info.split(b"\r\n\r\n")
    for at, part in enumerate(parts):
        if part.startswith(TITLE.rstrip()):
            parts[at] = section if at == len(parts) - 1 else section.rstrip()
    return b"\r\n\r\n".join(parts)


def _section(records: bytearray) -> bytes:
    return TITLE + keyspace_lines(records, REPORTED.has_74)
