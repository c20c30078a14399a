"""Runs one round in the shards, atomically and with as few round trips as it allows."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from protocol.errors import CommandError
from protocol.replies import elements, replies
from protocol.requests import encode
from replication.replica.round import Round
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.merge import bulk
from router.worker.transactions.shard_client import ShardLost
from router.worker.transactions.transactions import EXCLUSIVE, Step, Transaction

APPLY: Final = b"SHARDIS.APPLY"
ADD_PIECE: Final = b"SHARDIS.ADDPIECE"
APPLY_PIECES: Final = b"SHARDIS.APPLYPIECES"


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
    """Runs one round as a transaction. `check` raises BadData if a failure is fatal.

    A large round calls `release_input` once it holds its locks, and so will not be retried.
    """

    def __init__(
        self,
        context: TransactionContext,
        round: Round,
        check: Callable[[Failures], object],
        release_input: Callable[[], None],
        *,
        may_fail: bool,
    ) -> None:
        self._context = context
        self._round = round
        self._check = check
        self._release_input = release_input
        self._is_undoable = may_fail or is_dependent(round) or round.is_large
        self.failures: Failures = []

    async def run(self) -> Failures:
        """Returns the failures that were committed unchecked.

        Raises NotStarted, BadData after a rollback, or ShardLost if the outcome is unknown.
        """
        locks: dict[int, dict[bytes, bool]] = {shard: {} for shard in self._round.shards}
        with Transaction(self._context, locks, EXCLUSIVE) as transaction:
            try:
                await self._run_transaction(transaction)
            except CommandError:
                raise (ShardLost if transaction.is_granted else NotStarted) from None
        return self.failures

    async def _run_wave(self, transaction: Transaction, wave: int) -> None:
        sent = await self._send_pieces(transaction, wave) if self._round.is_large else {}
        steps: list[Step] = [
            (at, [APPLY_PIECES, b"%d" % sent[at]] if at in sent else [APPLY, part])
            for at, part in self._round.parts(wave).items()
        ]
        run = transaction.run if self._is_undoable else transaction.write
        for (shard, _), reply in zip(steps, await run(steps), strict=True):
            exported, *failures = _strings(reply)
            self._round.answered(wave, shard, replies(exported))
            self.failures += zip(failures[::2], failures[1::2], strict=True)

    async def _send_pieces(self, transaction: Transaction, wave: int) -> dict[int, int]:
        """Move the large parts to their shards. Returns their lengths."""
        sent: dict[int, int] = {}
        for shard, piece in self._round.take_pieces(wave):
            offset = sent.get(shard, 0)
            transaction.forgo_redo(shard)
            await transaction.run([(shard, [ADD_PIECE, b"%d" % offset, piece])])
            sent[shard] = offset + len(piece)
        return sent

    async def _run_transaction(self, transaction: Transaction) -> None:
        if not self._is_undoable:
            await self._run_wave(transaction, 0)
            return
        await transaction.look()
        if self._round.is_large:
            self._release_input()
        transaction.begin_undo()
        for wave in range(self._round.waves):
            await self._run_wave(transaction, wave)
            if wave in self._round.sorts:
                await self._sort(transaction, *self._round.sorts[wave])
        self._check(self.failures)
        self.failures = []
        await transaction.commit()

    async def _sort(
        self, transaction: Transaction, home: int, database: int, args: list[bytes]
    ) -> None:
        """Run a SORT where it stores, fetching the keys of BY and GET as it asks for them."""
        shard_of = self._context.shard_client.shard_of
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


async def _evaluate(
    transaction: Transaction, shard: int, database: int, commands: list[list[bytes]]
) -> list[bytes]:
    """The raw replies of commands that see the data as the primary's do: with expired keys."""
    part = b"#>\n".join(map(encode, [[b"SELECT", b"%d" % database], *commands]))
    (reply,) = await transaction.run([(shard, [APPLY, part])])
    return replies(_strings(reply)[0])


def _strings(reply: bytes) -> list[bytes]:
    """An array of bulk strings. Any other reply means that the shard has failed."""
    if not reply.startswith(b"*"):
        raise ShardLost
    return [bulk(element) for element in elements(reply) or ()]
