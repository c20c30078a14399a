"""Writes the annotations that let recovery keep the shards' AOFs consistent with each other.

There are two kinds:

- A *generation header* marks a point that all shards' AOFs have in common, such as a server start.
- A *debt* holds the writes of a committed transaction that a shard missed because it crashed.
  `LogHistory.redo` runs those writes when that shard restarts.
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
    boot_id,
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
        self._is_guarded = False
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
        """Write the header that starts `generation` to this shard's AOF.

        A generation is a period of writes. All shards log its header, which gives their AOFs a
        common starting point for recovery.

        Pass None if this AOF is independent of other shards from now on. If it has an earlier
        header, an annotation is logged to say that the header no longer applies. `was_sharded` says
        whether the files loaded at startup had a header.
        """
        if generation is None and (was_sharded or self.generation is not None):
            self._log.annotate(UNSEQUENCED)
        self.generation = generation
        stamps = self._log.sequence_with(self._board, self._index, self.shards)
        if generation is None:
            return
        for line in generation.header(self._board.assigned(self._index), stamps):
            self._log.annotate(line)
        self._is_guarded = False
        self.guard_format()
        if not self._is_guarded:
            self._log.annotate(b"#ERA %d %b no" % (generation.number, boot_id()))
        self._header_end = self._log.logged

    def guard_format(self) -> None:
        """Append a line to the AOF so that older shardis versions refuse to load it.

        Those versions do not understand the current multi-shard format. Does nothing if the line is
        already there, the AOF is off, or there is only one shard. Also does nothing while a live
        upgrade may still roll back to the old version.
        """
        if self.generation and not self._is_guarded and not self._board.may_roll_back:
            self._is_guarded = True
            self._log.annotate(FORMAT_GUARD)

    def log_debts(self, release: Sequence[bytes]) -> None:
        """Log the writes that other shards missed because they crashed during a transaction.

        The transaction has committed, so those shards redo the writes from this shard's AOF when
        they restart. `release` is the SHARDIS.RELEASE command that carries the writes. Call this
        before the transaction's writes become visible.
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
