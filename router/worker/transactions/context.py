"""Holds the state shared by a worker's cross-shard transactions, such as commits in flight.

It also limits how many transactions are open at once, and how much data they copy.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol

from protocol.table import NativeTable
from router.worker.transactions.copy_budget import CopyBudget
from router.worker.transactions.shard_client import ShardClient
from router.worker.transactions.transaction import Pool
from sessions.host.barriers import Barriers

TRANSACTIONS_MAX: Final = 1024
"""The limit on a worker's open transactions. Further ones wait before requesting locks."""
BUNDLE_POLL_SECONDS: Final = 0.005


class LockRequester(Protocol):
    """A transaction that is waiting for locks."""

    def give_up(self) -> None:
        """Abort this transaction if a shard that it needs is unavailable."""


class TransactionContext:
    """The state shared by all transactions of one worker."""

    def __init__(
        self,
        host: Barriers,
        shard_client: ShardClient,
        table: NativeTable,
        copy_bytes_max: Callable[[bool], int],
    ) -> None:
        self.host = host
        self.table = table
        self.shard_client = shard_client
        self.dispatcher = shard_client.dispatcher
        self.coordinator = self.dispatcher.coordinator
        self.pool = Pool(self.dispatcher, host.loop)
        self.semaphore = asyncio.Semaphore(TRANSACTIONS_MAX)
        self.copy_budget = CopyBudget(copy_bytes_max)
        self.asking: set[LockRequester] = set()
        self.commits: set[asyncio.Future[None]] = set()  # in flight

    @contextmanager
    def committing(self) -> Iterator[None]:
        """Mark a commit as in flight during the `with` block, so that `end_commits` waits for it.

        If a shard crashes meanwhile, record the transaction's outcome before leaving the block, or
        `end_commits` will miss it.
        """
        ended = self.host.loop.create_future()
        self.commits.add(ended)
        try:
            yield
        finally:
            self.commits.discard(ended)
            ended.set_result(None)

    async def end_commits(self) -> bool:
        """Wait for the commits that are in flight.

        Return True if, since the last call, a shard crash has left some transaction's outcome
        unknown.
        """
        if self.commits:
            await asyncio.wait(set(self.commits))
        while self.coordinator.bundler.recovering:  # noqa: ASYNC110
            await asyncio.sleep(BUNDLE_POLL_SECONDS)
        debts = self.coordinator.debts
        return debts is not None and debts.take_new_doubt()

    def give_up(self) -> None:
        """Abort the transactions that are waiting for an unavailable shard.

        They may hold locks on healthy shards, which would block other requests.
        """
        if self.dispatcher.absence_of(range(len(self.shard_client.epochs))) is None:
            return
        self.coordinator.give_up()
        for transaction in list(self.asking):
            transaction.give_up()
        self.host.schedule_flush()
