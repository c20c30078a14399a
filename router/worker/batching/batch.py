"""One batch and its transaction: the steps that commands, EXECs and scripts have in common."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from protocol.errors import LOADING, CommandError
from protocol.run_flags import MULTI
from router.worker.batching.members import Member
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.transactions import Transaction, bulk


class Caller(NamedTuple):
    """What the members of a batch have in common."""

    database: int
    resp: int
    user: int
    client: int
    """0 unless the client watches keys, or ACL LOG may have to name it."""


class Batch:
    """`members` are those that still wait for a reply, in order of arrival."""

    def __init__(
        self,
        context: TransactionContext,
        caller: Caller,
        members: list[Member],
        unbatch: Callable[[Member], None],
    ) -> None:
        self.context = context
        self.caller = caller
        self.members = members
        self._unbatch = unbatch
        self._transaction: Transaction | None = None

    def begin(self) -> Transaction:
        """Start a transaction for the batch, releasing the previous one."""
        self.release()
        database, resp, user, client = self.caller
        self._transaction = Transaction(
            self.context, {}, database, resp, user=user, client=(client, False)
        )
        self._transaction.flags |= MULTI
        return self._transaction

    def release(self) -> None:
        """End the transaction, if there is one."""
        if self._transaction is not None:
            self._transaction.release()
            self._transaction = None

    def stop_waiting(self) -> None:
        """Fail the lock request that is in flight, if any, with CommandError."""
        if self._transaction is not None and self._transaction in self.context.asking:
            for line in self._transaction.lines.values():
                line.give_up(CommandError(LOADING))

    def expel(self, members: Iterable[Member]) -> None:
        """Have these members run on their own."""
        for member in list(members):
            self.members.remove(member)
            self._unbatch(member)


def flagged(
    keys: Mapping[int, list[bytes]], answers: Mapping[int, list[bytes]]
) -> dict[bytes, int]:
    """The keys for which the last answer of their shard, to SHARDIS.PROBE, has any flags."""
    found: dict[bytes, int] = {}
    for shard, some in keys.items():
        flags = bulk(answers[shard][-1])[: len(some)]
        if flags.strip(b"\0"):
            found.update((key, flag) for key, flag in zip(some, flags, strict=True) if flag)
    return found
