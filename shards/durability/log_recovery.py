"""Repairs crash damage in the AOFs before a shard loads its own.

When the whole server starts, one shard repairs all the AOFs while the others wait. A shard that
restarts alone repairs only its own AOF, because the others are still in use. The router tells each
shard what to do (router/control/durability/aof/recovery).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures.thread import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from actors.ipc.aof_board import CHECKSUM_MASK, AofBoard
from actors.ipc.messages import Recovering, RecoveryResult
from persistence.aof.annotations import PARTICIPANT_BITS, Generation
from persistence.aof.conflicts import SlotMapFile, belongs_to, newest_generation
from persistence.aof.manifest import Manifest
from persistence.aof.parts import LogError
from persistence.aof.recovery import recover, require_whole
from persistence.aof.repair import Repair, apply_repairs, resume_repairs
from persistence.aof.scanned import ScannedLog
from persistence.commit.debts import Debt, in_redo_order
from persistence.files.durable import sync_file
from persistence.files.slot_files import SLOT_MAP
from persistence.rdb.loading import LoadError

SYNC_THREADS_MAX: Final = 16

logger = logging.getLogger("shardis")


@dataclass(slots=True)
class Recovered:
    """What a shard learns from crash recovery, such as the transactions that it must redo."""

    generation: Generation | None = None
    is_released: bool = False  # the AOFs are in a format that does not record the slot map
    is_shortened: bool = False  # other shards depend on writes that this AOF has lost
    # Transaction parts to redo, which recovery has recorded in this shard's own AOF.
    unpaid: list[Debt] = field(default_factory=list)
    # Transaction parts to redo, which workers have recorded during the current generation.
    owed: list[Debt] = field(default_factory=list)


@dataclass(slots=True)
class LogRecovery:
    root: Path
    index: int
    board: AofBoard
    # Returns a shard's AOF directory and manifest. Raises LoadError.
    log_of: Callable[[int], tuple[Path, Manifest]]
    allow_torn: bool

    async def run(self, ask: Callable[[Recovering], Awaitable[Any]]) -> Recovered:
        """Repair any crash damage in this shard's AOF, and fsync it. Raises LoadError.

        Return what recovery found, such as the transactions that this shard must redo. `ask` sends
        a request to the router process, which coordinates the shards, and returns its answer.
        """
        answer = await ask({"op": "recover"})
        if "lead" in answer:
            answer = await ask(await _in_thread(self._recover_all, answer))
        recovered = Recovered(Generation.decode(answer["generation"]), answer["released"])
        if answer["scan"]:
            await _in_thread(self._recover_own, answer, recovered)
        return recovered

    def _recover_all(self, order: dict[str, Any]) -> RecoveryResult:
        checksum = self.board.stamps[0] & CHECKSUM_MASK
        plan = recover(
            self.root,
            [self.log_of(shard) for shard in range(order["lead"])],
            SlotMapFile(self.root / SLOT_MAP, checksum) if checksum else None,
            debts=[Debt(*debt) for debt in order["debts"]],
            allow_torn=self.allow_torn,
        )
        _sync(plan.logs)
        number = newest_generation(plan.logs).number
        return {
            "op": "recovered",
            "generation": Generation.after(number, plan.positions, is_start=True),
            "released": number > 0 and not any(one.is_sequenced for one in plan.positions),
            "serial": max(log.last_number for log in plan.logs) >> PARTICIPANT_BITS,
            "debtors": [
                at for at, one in enumerate(plan.repairs) if one.redo or one.log.unpaid(one.end)
            ],
        }

    def _recover_own(self, answer: dict[str, Any], recovered: Recovered) -> None:
        directory, manifest = self.log_of(self.index)
        owed = {debt.number: debt for debt in (Debt(*fields) for fields in answer["owed"])}
        aborted = set(answer["aborted"])
        resume_repairs(self.root, [directory])
        log = ScannedLog(directory, manifest, 1, wanted={*owed, *aborted})
        if not self.allow_torn:
            require_whole([log])
        blanks = [(number, *log.parts[number]) for number in aborted if number in log.parts]
        apply_repairs(self.root, [Repair(log, log.end, blanks)])
        _sync([log])
        recovered.unpaid = [log.read_debt(note) for note in log.unpaid(log.end)]
        recovered.owed = in_redo_order(
            debt
            for number, debt in owed.items()
            if number not in aborted and number not in log.parts
        )
        published = self.board.published(self.index)
        generation = recovered.generation
        if log.position.sequence < published or (
            generation and not belongs_to(self.index, log, generation)
        ):
            recovered.is_shortened = True
            logger.warning(
                "%s was truncated or replaced, so acknowledged writes are lost (it ends at write "
                "%d of %d). Rewriting the AOF",
                *(log.name, log.position.sequence, published),
            )
        self.board.resume(self.index, max(published, log.position.sequence))


def _sync(logs: Iterable[ScannedLog]) -> None:
    """Fsync the AOF data that a killed process may have left in the page cache.

    Call this before accepting new writes, because they will depend on that data.
    """
    paths = []
    for log in logs:
        unsettled = log.first_header.start if log.headers else 0
        paths += [path for path, _, _ in log.spans(unsettled, log.size)]
    with ThreadPoolExecutor(SYNC_THREADS_MAX) as pool:
        list(pool.map(sync_file, paths))


async def _in_thread[T](job: Callable[..., T], *args: Any) -> T:
    """Run a job in a thread, so that the shard keeps answering the router. Raises LoadError."""
    try:
        with ThreadPoolExecutor(1) as pool:
            return await asyncio.get_running_loop().run_in_executor(pool, job, *args)
    except (OSError, LogError) as error:
        logger.warning("Failed to recover the AOF: %s", error)
        raise LoadError(str(error)) from None
