"""Runs one round in the shards, atomically and with as few round trips as it allows."""

from __future__ import annotations

from collections.abc import Callable
from operator import itemgetter
from typing import Final

from protocol.errors import CommandError
from protocol.replies import replies
from replication.replica.parts import APPLY, ORDERED, Failures, Outcome, outcome_of
from replication.replica.round import Round
from replication.replica.steps import run_step
from router.worker.transactions.scope import Shards
from router.worker.transactions.shard_client import ShardLost
from router.worker.transactions.transactions import EXCLUSIVE, Step, Transaction

ADD_PIECE: Final = b"SHARDIS.ADDPIECE"
APPLY_PIECES: Final = b"SHARDIS.APPLYPIECES"
STATS: Final = b"SHARDIS.STATS"


class NotStarted(Exception):
    """A shard is down, busy or stuck. Nothing has run, so the round can be retried."""


class LargeOperands(Exception):
    """The round was rolled back, because it would have copied these keys."""

    def __init__(self, keys: list[bytes]) -> None:
        self.keys = keys


def is_dependent(round: Round) -> bool:
    return round.waves > 1 or bool(round.steps)


def failures_in(reply: bytes) -> Failures:
    """For a round without locks. Raises NotStarted, or ShardLost if the outcome is unknown."""
    if reply.startswith((b"-BUSY", b"-LOADING")):
        raise NotStarted
    return outcome_of(reply).failures


class RoundRunner:
    """Runs one round as a transaction. `check` raises BadData if a failure is fatal.

    A large round calls `release_input` once it is sure not to be retried.
    """

    def __init__(
        self,
        shards: Shards,
        round: Round,
        check: Callable[[Failures], object],
        release_input: Callable[[], None],
        *,
        may_fail: bool,
    ) -> None:
        self._shards = shards
        self._round = round
        self._check = check
        self._release_input = release_input
        self._is_undoable = may_fail or is_dependent(round) or round.is_large
        self._announcements: list[tuple[int, bytes]] = []
        self.failures: Failures = []

    async def run(self) -> Failures:
        """Returns the failures that were committed unchecked.

        Raises NotStarted; LargeOperands or BadData after a rollback; or ShardLost if the outcome
        is unknown.
        """
        shards = self._shards
        shards.needs.add_server(exclusive=True)
        locks: dict[int, dict[bytes, bool]] = {shard: {} for shard in self._round.shards}
        shards.transaction = Transaction(shards.context, locks, EXCLUSIVE, shards)
        with shards.transaction as transaction:
            try:
                await self._run_transaction(transaction)
            except CommandError:
                raise (ShardLost if transaction.is_granted else NotStarted) from None
        return self.failures

    async def _run_wave(self, transaction: Transaction, wave: int) -> None:
        sent = await self._send_pieces(transaction, wave) if self._round.is_large else {}
        options = [ORDERED] if self._round.is_ordered else []
        steps: list[Step] = [
            (at, [APPLY_PIECES, b"%d" % sent[at], *options])
            if at in sent
            else (at, [APPLY, part, *options])
            for at, part in self._round.parts(wave).items()
        ]
        run = transaction.run if self._is_undoable else transaction.write
        large: list[bytes] = []
        for (shard, _), reply in zip(steps, await run(steps), strict=True):
            outcome = self._note(outcome_of(reply))
            large += self._round.answered(wave, shard, replies(outcome.exported))
        if large:
            await transaction.look([(shard, [STATS, b"RESTORE"]) for shard in self._round.shards])
            raise LargeOperands(large)

    def _note(self, outcome: Outcome) -> Outcome:
        self.failures += outcome.failures
        self._announcements += outcome.announcements
        return outcome

    async def _announce(self, transaction: Transaction) -> None:
        """Publish the events and messages so far from one shard, in the order of the stream."""
        if self._announcements:
            self._announcements.sort(key=itemgetter(0))
            part = b"".join(text for _, text in self._announcements)
            self._announcements = []
            await transaction.run([(min(self._round.shards), [APPLY, part])])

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
        round = self._round
        if not self._is_undoable:
            await self._run_wave(transaction, 0)
            await self._announce(transaction)
            return
        may_retry = round.shards if round.assumed_small else ()
        await transaction.look([(shard, [STATS, b"SAVE"]) for shard in may_retry])
        if round.is_large and not may_retry:
            self._release_input()
        transaction.begin_undo()
        for wave in range(round.waves):
            await self._run_wave(transaction, wave)
            if wave in round.steps:
                await self._announce(transaction)
                self._note(await run_step(self._shards, *round.steps[wave]))
        self._check(self.failures)
        self.failures = []
        await self._announce(transaction)
        await transaction.commit()
