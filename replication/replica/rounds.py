"""Runs one round in the shards, atomically and with as few round trips as it allows."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from protocol.errors import CommandError
from protocol.replies import elements, replies
from protocol.requests import encode
from replication.replica.round import Round
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.shard_client import Command, ShardLost
from router.worker.transactions.transactions import Transaction, bulk

APPLY: Final = b"SHARDIS.APPLY"


class NotStarted(Exception):
    """A shard is down, busy or stuck. Nothing has run, so the round can be retried."""


Failures = list[tuple[bytes, bytes]]
"""The name and error of each command that failed."""


def is_dependent(round: Round) -> bool:
    return round.waves > 1 or bool(round.sorts)


def failures_in(reply: bytes) -> Failures:
    """For a round without locks. Raises NotStarted, or ShardLost if the outcome is unknown."""
    if reply.startswith((b"-BUSY", b"-LOADING")):
        raise NotStarted
    _, *words = _strings(reply)
    return list(zip(words[::2], words[1::2], strict=True))


class RoundRunner:
    """Runs one round as a transaction. `check` raises BadData if a failure is fatal."""

    def __init__(
        self,
        context: TransactionContext,
        round: Round,
        check: Callable[[Failures], object],
        *,
        may_fail: bool,
    ) -> None:
        self._context = context
        self._round = round
        self._check = check
        self._is_undoable = may_fail or is_dependent(round)
        self.failures: Failures = []

    async def run(self) -> Failures:
        """Returns the failures that were committed unchecked.

        Raises NotStarted, BadData after a rollback, or ShardLost if the outcome is unknown.
        """
        transaction = Transaction(self._context, {}, 0, 2)
        transaction.lock_shards(self._round.shards, alone=True)
        try:
            await self._run_transaction(transaction)
        except CommandError:
            raise ShardLost from None
        finally:
            transaction.release()
        return self.failures

    def _parts(self, wave: int) -> dict[int, list[Command]]:
        return {shard: [[APPLY, part]] for shard, part in self._round.parts(wave).items()}

    def _record(self, wave: int, shard: int, reply: bytes) -> None:
        exported, *failures = _strings(reply)
        self._round.answered(wave, shard, replies(exported))
        self.failures += zip(failures[::2], failures[1::2], strict=True)

    async def _run_transaction(self, transaction: Transaction) -> None:
        try:
            await transaction.lock(parts=None if self._is_undoable else self._parts(0))
        except (CommandError, ShardLost):
            raise NotStarted from None
        if not self._is_undoable:
            for shard, (reply,) in (await transaction.commit()).items():
                self._record(0, shard, reply)
            return
        transaction.begin_undoable()
        for wave in range(self._round.waves):
            for shard, reply in (await _send(transaction, self._parts(wave))).items():
                self._record(wave, shard, reply)
            if wave in self._round.sorts:
                await self._sort(transaction, *self._round.sorts[wave])
        self._check(self.failures)
        self.failures = []
        await transaction.keep()

    async def _sort(
        self, transaction: Transaction, home: int, database: int, args: list[bytes]
    ) -> None:
        """Run a SORT where it stores, fetching the keys of BY and GET as it asks for them."""
        shard_of = transaction.shard_of
        copies: dict[bytes, bytes] = {}
        needed = [args[1]] if shard_of(args[1]) != home else []
        while True:
            for shard in {shard_of(key) for key in needed}:
                keys = [key for key in needed if shard_of(key) == shard]
                packs = [[b"SHARDIS.PACK", key] for key in keys]
                parcels = await _evaluate(transaction, shard, database, packs)
                copies.update(zip(keys, map(bulk, parcels), strict=True))
            using = [b"SHARDIS.USING", b"%d" % len(args), *args, *copies, *copies.values()]
            (reply,) = await _evaluate(transaction, home, database, [using])
            if reply.startswith(b"-"):
                self.failures.append((b"SORT", reply[1:-2]))
            if not reply.startswith(b"*"):
                return
            needed = _strings(reply)


async def _send(transaction: Transaction, parts: dict[int, list[Command]]) -> dict[int, bytes]:
    answers = await transaction.together(
        transaction.hop(shard, (transaction.flags, part)) for shard, part in parts.items()
    )
    return {shard: answer[0] for shard, answer in zip(parts, answers, strict=True)}


async def _evaluate(
    transaction: Transaction, shard: int, database: int, commands: list[list[bytes]]
) -> list[bytes]:
    """The raw replies of commands that see the data as the primary's do: with expired keys."""
    part = b"#>\n".join(map(encode, [[b"SELECT", b"%d" % database], *commands]))
    reply = (await _send(transaction, {shard: [[APPLY, part]]}))[shard]
    return replies(_strings(reply)[0])


def _strings(reply: bytes) -> list[bytes]:
    """An array of bulk strings. Any other reply means that the shard has failed."""
    if not reply.startswith(b"*"):
        raise ShardLost
    return [bulk(element) for element in elements(reply) or ()]
