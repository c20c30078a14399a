"""Commits or aborts the cross-shard transactions that were in flight when a process died.

Workers coordinate these transactions, and shards execute them.

- If a worker dies, the router takes its place. It asks the shards how far each transaction got, and
  tells them to commit or abort it (fence.py).
- If a shard dies, the workers finish their commits on the other shards. For each commit, they note
  in shared memory whether the dead shard must redo or discard its writes. The restarted shard waits
  for these notes (`over`), and then applies them (`owed_by`).
- If a shard dies, and then a worker dies before making its notes, only the AOFs show the outcome.
  If the AOF is on, all shards then restart and recover from their AOFs together.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from actors.ipc.control import ControlClosed, ControlFailure
from actors.ipc.rounds import Rounds
from persistence.commit.bundle_debts import debt_of
from persistence.commit.debts import Debt, Debts, Owed, add
from persistence.commit.journal import Journal
from router.common.log import logger
from router.control.supervisor.child import Child
from router.control.supervisor.fence import ask_participants, end_transactions
from router.control.supervisor.tasks import Tasks

COMMITS_SECONDS_MAX: Final = 10.0
"""How long a worker may take to finish its commits with a dead shard before it is killed."""
OUTCOMES_SECONDS_MAX: Final = 5.0
JOURNAL_BYTES: Final = 1 << 20
"""The size of a worker's intent log, which holds its one-phase commits in flight.

While the log is full, clients wait (router/worker/dispatch/journal_queue).
"""


@dataclass(eq=False, repr=False)
class InDoubtResolver:
    """Commits or aborts the cross-shard transactions that a dead worker or shard left unfinished.

    If only the AOFs can show whether a transaction committed, it kills all shards so that they
    recover from their AOFs together.
    """

    _workers: Sequence[Child]  # this and `_shards` are the supervisor's own, live lists
    _shards: Sequence[Child]
    kill: Callable[[Child], None]
    end: Callable[[Child], Awaitable[None]]  # kills a process, and waits for it to exit
    has_logs: Callable[[], bool]  # whether the AOF is on
    on_doubt: Callable[[], None]  # makes the killed shards recover from their AOFs together

    def __post_init__(self) -> None:
        # Keyed by worker index, and inherited by a worker's replacement.
        self.debts: dict[int, Debts] = defaultdict(Debts)
        self.journals: dict[int, Journal] = defaultdict(lambda: Journal(JOURNAL_BYTES))
        self._left: dict[int, Owed] = {}  # by shard: outcomes recorded by dead workers
        self._concerned: dict[int, set[Child]] = {}  # by dead shard: workers with commits to finish
        self._under_way = Tasks()

    def shard_died(self, shard: Child) -> None:
        """Handle the death of `shard`: ask each worker to finish the commits that it has begun.

        The caller must first broadcast the new topology, so that the workers know that the shard is
        down.
        """
        concerned = {child for child in self._workers if child.link is not None}
        self._concerned[shard.index] = concerned
        for worker in concerned:
            self._under_way.spawn(self._end_commits(worker, concerned))

    def shard_ready(self, index: int) -> None:
        """Forget the transactions that shard `index` has resolved during its restart.

        Call this before the next AOF rewrite, which erases the only evidence that they were
        resolved.
        """
        self._left.pop(index, None)
        for debts in self.debts.values():
            debts.mark_redone(index)  # directly in shared memory, as the worker may be stuck

    def worker_died(self, worker: Child, epoch: int, rounds: Rounds) -> None:
        """Start resolving a dead worker's transactions, before the shards learn of its replacement.

        `epoch` identifies the process that died.
        """
        shards = self._shards
        debts = self.debts[worker.index]
        add(
            self._left,
            {index: owed for index, owed in debts.read().items() if not shards[index].ready},
        )
        debts.clear()
        links = {shard.index: shard.link for shard in shards if shard.link is not None}
        sent = self.journals[worker.index].take(rounds.last_of(worker.index))
        bundles = [debt for entry in sent if (debt := debt_of(*entry, rounds.timeline()))]
        # Skip shards that died too: they have nothing left to complete, and may be loading.
        sent = [entry for entry in sent if shards[entry[0]].ready]
        answers = ask_participants(links, worker.index, epoch, sent)
        lost = any(worker in concerned for concerned in self._concerned.values())
        for concerned in self._concerned.values():
            concerned.discard(worker)
        self._under_way.spawn(self._end_transactions(worker, epoch, links, answers, lost, bundles))

    def forget(self) -> None:
        """Clear all state after a clean stop, which leaves nothing in doubt."""
        self._left.clear()
        self._concerned.clear()
        for debts in self.debts.values():
            debts.clear()
        for journal in self.journals.values():
            journal.take()

    async def over(self) -> None:
        """Wait until the in-doubt transactions left by all crashes so far are resolved."""
        if self._under_way:
            await asyncio.wait(set(self._under_way))

    def owed_by(self, shard: int) -> Owed:
        """Return the unfinished cross-shard transactions that a dead shard must resolve on restart.

        They are grouped by outcome: redo, discard or unknown. The result combines the records of
        all workers, even those that have died since. O(records)
        """
        found: dict[int, Owed] = {}
        for notes in (self._left, *(debts.read() for debts in self.debts.values())):
            add(found, notes)
        return found.get(shard, Owed())

    def needs_logs(self) -> bool:
        """Whether crash recovery may still need the AOFs, so `appendonly` must stay on.

        After a crash, the AOFs may be the only record of whether a cross-shard transaction
        committed.
        """
        return self.has_logs() and (bool(self._under_way) or self._has_doubt())

    def _has_doubt(self) -> bool:
        """Whether some transaction keeps its locks until all shards reload their AOFs."""
        return any(self.owed_by(shard.index).doubted for shard in self._shards if not shard.ready)

    async def await_outcomes(self) -> None:
        """Wait until the transactions that crashes have left in doubt are committed or aborted.

        Give up silently after OUTCOMES_SECONDS_MAX, because resolving them may need locks that the
        caller holds.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(OUTCOMES_SECONDS_MAX):
                while self._under_way:
                    await self.over()

    async def ask_logs(self, shard: int) -> None:
        """Kill all shards, so that they restart and recover from their AOFs together.

        This is for when shard number `shard` has crashed during a transaction, and only the AOFs
        can show whether that transaction committed.
        """
        logger.warning(
            "Shard %d died with a transaction in doubt. Reloading all shards from the AOF", shard
        )
        # Shielded, because killing the shard that asked for this cancels its request.
        await asyncio.shield(self._under_way.spawn(self._begin_anew()))

    async def _begin_anew(self) -> None:
        await asyncio.gather(*map(self.end, self._shards))
        self.on_doubt()

    async def _end_commits(self, worker: Child, concerned: set[Child]) -> None:
        link = worker.link
        if link is None:  # the worker has died too
            return
        try:
            is_in_doubt = await link.request({"op": "end-commits"}, COMMITS_SECONDS_MAX)
        except ControlClosed:
            return
        except ControlFailure, TimeoutError:
            logger.warning(
                "Killing %s: it failed to resolve in-flight commits after a shard crash",
                worker.name,
            )
            if worker.link is link:
                self.kill(worker)
            return
        concerned.discard(worker)
        if is_in_doubt and not self.has_logs() and worker.link is link:
            # The AOF was being enabled or disabled, so no reload will release the locks.
            logger.warning("Killing %s to unlock the keys of an in-doubt transaction", worker.name)
            self.kill(worker)

    async def _end_transactions(
        self,
        worker: Child,
        epoch: int,
        links: dict[int, Any],
        answers: list[asyncio.Future[Any]],
        lost: bool,
        bundles: list[Debt],
    ) -> None:
        def ask_again() -> list[asyncio.Future[Any]] | None:
            if logged and self._has_doubt():
                return None
            return ask_participants(links, worker.index, epoch)

        logged = self.has_logs()
        ended = await end_transactions(
            links, answers, lost=lost, logged=logged, ask_again=ask_again
        )
        has_lost_part = lost or not all(self._shards[part.shard].ready for part in bundles)
        if ended is None or (logged and bundles and has_lost_part):
            # Recovery must complete these, since other workers' bundles may build on them.
            for shard, *part in bundles:
                self._left.setdefault(shard, Owed()).parts.append(part)
            logger.warning(
                "%s and a shard died during a transaction. Reloading all shards from the AOF",
                worker.name,
            )
            await self._begin_anew()
        elif any(ended):
            logger.warning(
                "%s left %d transactions in flight: %d committed, %d aborted",
                worker.name, sum(ended), *ended,
            )  # fmt: skip
