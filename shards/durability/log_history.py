"""Writes the AOF comments that let crash recovery keep the shards consistent.

Each shard has its own AOF, so after a crash the files may disagree. Two kinds of comment help:

- A *generation header* marks a point that all the AOFs have in common. Every shard writes one at
  each server start or rewrite, for example.
- A *debt* holds writes for another shard, which crashed before it could apply its part of a
  committed transaction. That shard runs them when it restarts (`LogHistory.redo`).
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from actors.ipc.aof_board import AofBoard
from persistence.aof.annotations import (
    FORMAT_GUARD,
    UNSEQUENCED,
    Generation,
    Position,
    debt_lines,
    standalone,
)
from persistence.aof.log import Log
from persistence.commit.debts import Debt, debts_in
from shards.durability.log_recovery import Recovered
from shards.execution.batch.replay import run_part
from shards.execution.call.runner import Runner

logger = logging.getLogger("shardis")


class LogHistory:
    def __init__(self, log: Log, board: AofBoard, index: int) -> None:
        self._log = log
        self._board = board
        self._index = index
        self._header_end = 0  # the AOF position after the latest generation header
        self.generation: Generation | None = None  # None if the AOF is off, or there is one shard

    @property
    def shards(self) -> int:
        """The number of shards whose AOFs must be recovered together.

        It is 0 if the AOF is off, or if the server has only one shard.
        """
        return len(self.generation.checkpoint) if self.generation else 0

    @property
    def is_durable(self) -> bool:
        """Whether the AOF has been fsynced past its latest generation header.

        That header is a marker that all shards log together, so that recovery can align their AOFs.
        """
        return self._log.synced >= self._header_end

    @property
    def durable_position(self) -> Position:
        return Position(
            self.generation.id if self.generation else 0, self._board.synced(self._index)
        )

    def begin(self, generation: Generation | None, *, was_sharded: bool = False) -> None:
        """Write the header `generation`, which marks a point common to all shards' AOFs.

        Pass None if the server has only one shard. Any earlier header is then marked as no longer
        valid. `was_sharded` says whether the files loaded at startup have such a header.
        """
        if generation is None and (was_sharded or self.generation is not None):
            self._log.annotate(UNSEQUENCED)
        self.generation = generation
        stamps = self._log.sequence_with(self._board, self._index, self.shards)
        if generation is None:
            return
        for line in generation.header(self._board.assigned(self._index), stamps):
            self._log.annotate(line)
        self._log.annotate(FORMAT_GUARD)
        self._header_end = self._log.logged

    def log_debts(self, release: Sequence[bytes]) -> None:
        """Log a committed transaction's writes for any shards that crashed before applying them.

        Those shards redo the writes when they restart. `release` is the SHARDIS.RELEASE command
        that ends the transaction, and has the writes in its arguments. Call this before clients can
        see the transaction's changes.
        """
        for debt in debts_in(release) if self.generation else ():
            for line in debt_lines(b"#OWE", debt, self._board.assigned(debt.shard)):
                self._log.annotate(line)
            self._log.require_seal()

    def redo(self, runner: Runner, recovered: Recovered) -> None:
        """Run and log this shard's parts of committed transactions that it missed by crashing."""
        for debt in recovered.unpaid:
            # Flush first, so that the #PAID line shares its sequence number with the redone writes.
            # Recovery then keeps or discards both together.
            self._log.flush()
            self._log.annotate(b"#PAID %d" % debt.number)
            _redo(runner, debt, standalone(debt.number))
        for debt in recovered.owed:
            _redo(runner, debt, debt.number)
        recovered.unpaid, recovered.owed = [], []


def _redo(runner: Runner, debt: Debt, number: int) -> None:
    logger.warning(
        "Redoing committed transaction %d, which this shard had not applied", debt.number
    )
    run_part(runner, debt.commands, number, debt.database, debt.time_ms)
