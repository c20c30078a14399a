"""What the death of a process leaves half done over several shards, until that is settled.

    a worker dies   the shards say what they hold for it, and finish that or drop it
                    (router/control/supervisor/fence)
    a shard dies    each worker ends the commits it is in the middle of, and notes what the shard
                    owes to them (persistence/commit/debts). From then on that death concerns it no
                    more.
    both, before the worker has done so
                    nobody knows what the shard owes: all shards load their logs, if they have any

A shard comes back once all this is over (`over`), with what it owes (`owed_by`).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final

from actors.ipc.control import ControlClosed, ControlFailure
from persistence.commit.debts import Debts, Owed, add
from persistence.commit.journal import Journal
from router.control.supervisor.child import Child
from router.control.supervisor.fence import ask_participants, end_transactions

COMMITS_SECONDS_MAX: Final = 10.0
"""For a worker to end its commits with a dead shard; then it is killed, which settles them."""
OUTCOMES_SECONDS_MAX: Final = 5.0
JOURNAL_BYTES: Final = 1 << 20
"""Of what is sent to several shards without locks, and is not answered; beyond, there are locks."""

_log = logging.getLogger("shardis")


class Settlement:
    """Of one server's processes.

    workers, shards: the supervisor's live lists.
    kill, end: kill a process; `end` also waits for it to exit.
    on_doubt: all shards have ended, and their successors are to load their logs together.
    """

    def __init__(
        self,
        workers: Sequence[Child],
        shards: Sequence[Child],
        *,
        kill: Callable[[Child], None],
        end: Callable[[Child], Awaitable[None]],
        has_logs: Callable[[], bool],
        on_doubt: Callable[[], None],
    ) -> None:
        self._workers = workers
        self._shards = shards
        self._kill = kill
        self._end = end
        self._has_logs = has_logs
        self._on_doubt = on_doubt
        # By worker; its successors inherit them.
        self.debts: dict[int, Debts] = defaultdict(Debts)
        self.journals: dict[int, Journal] = defaultdict(lambda: Journal(JOURNAL_BYTES))
        self._left: dict[int, Owed] = {}  # by shard, what dead workers had noted
        self._concerned: dict[int, set[Child]] = {}  # by dead shard: workers that may commit there
        self._under_way: set[asyncio.Task[None]] = set()

    def shard_died(self, shard: Child) -> None:
        """Have the workers end their commits. They must have been told of the death."""
        concerned = {child for child in self._workers if child.link is not None}
        self._concerned[shard.index] = concerned
        for worker in concerned:
            self._begin(self._end_commits(worker, concerned))

    def shard_ready(self, index: int) -> None:
        """It has paid, and serves.

        Its log shows that only until the next rewrite: by then the workers' notes must have gone,
        and one of them may be stopped.
        """
        self._left.pop(index, None)
        for debts in self.debts.values():
            debts.note_paid(index)

    def worker_died(self, worker: Child, epoch: int, last_round: int) -> None:
        """Settle what it has left; to be called before the shards hear of a successor."""
        shards = self._shards
        debts = self.debts[worker.index]
        add(
            self._left,
            {index: owed for index, owed in debts.read().items() if not shards[index].ready},
        )
        debts.clear()
        links = {shard.index: shard.link for shard in shards if shard.link is not None}
        sent = self.journals[worker.index].take(last_round)
        # One that has died as well has nothing left to complete, and may be loading.
        sent = [entry for entry in sent if shards[entry[0]].ready]
        answers = ask_participants(links, worker.index, epoch, sent)
        lost = any(worker in concerned for concerned in self._concerned.values())
        for concerned in self._concerned.values():
            concerned.discard(worker)
        self._begin(self._end_transactions(worker, links, answers, lost))

    def forget(self) -> None:
        """All have ended in order, and nothing is left to be settled."""
        self._left.clear()
        self._concerned.clear()
        for debts in self.debts.values():
            debts.clear()
        for journal in self.journals.values():
            journal.take()

    async def over(self) -> None:
        """Return when all that has died by now is settled."""
        under_way = set(self._under_way)
        if under_way:
            await asyncio.wait(under_way)

    def owed_by(self, shard: int) -> Owed:
        """What the workers know that a dead shard owes, the dead ones too. O(what is owed)"""
        found: dict[int, Owed] = {}
        for notes in (self._left, *(debts.read() for debts in self.debts.values())):
            add(found, notes)
        return found.get(shard, Owed())

    def needs_logs(self) -> bool:
        """Whether a crash may have left a transaction that only the AOFs can resolve."""
        down = (shard.index for shard in self._shards if not shard.ready)
        return self._has_logs() and (
            bool(self._under_way) or any(self.owed_by(index).doubted for index in down)
        )

    async def await_outcomes(self) -> None:
        """Wait briefly for recent crashes to be resolved, which may need the caller's locks."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(OUTCOMES_SECONDS_MAX):
                while self._under_way:
                    await self.over()

    async def ask_logs(self, shard: int) -> None:
        """Have all shards load their logs, as only these know of a transaction of this dead one."""
        _log.warning(
            "Shard %d died with a transaction in doubt. Reloading all shards from the AOF", shard
        )
        # Whoever asks for this is a shard: its death must not end it.
        await asyncio.shield(self._begin(self._begin_anew()))

    async def _begin_anew(self) -> None:
        await asyncio.gather(*map(self._end, self._shards))
        self._on_doubt()

    def _begin(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._under_way.add(task)
        task.add_done_callback(self._under_way.discard)
        return task

    async def _end_commits(self, worker: Child, concerned: set[Child]) -> None:
        link = worker.link
        if link is None:  # it has died since, and was concerned
            return
        try:
            is_in_doubt = await link.request({"op": "end-commits"}, COMMITS_SECONDS_MAX)
        except ControlClosed:
            return
        except (ControlFailure, TimeoutError):
            _log.warning(
                "Killing %s: it failed to resolve in-flight commits after a shard crash",
                worker.name,
            )
            if worker.link is link:
                self._kill(worker)
            return
        concerned.discard(worker)
        if is_in_doubt and not self._has_logs() and worker.link is link:
            # The AOF was being enabled or disabled, so no reload will release the locks.
            _log.warning("Killing %s to unlock the keys of an in-doubt transaction", worker.name)
            self._kill(worker)

    async def _end_transactions(
        self,
        worker: Child,
        links: dict[int, Any],
        answers: list[asyncio.Future[Any]],
        lost: bool,
    ) -> None:
        ended = await end_transactions(links, answers, lost=lost, logged=self._has_logs())
        if ended is None:
            _log.warning(
                "%s and a shard died during a transaction. Reloading all shards from the AOF",
                worker.name,
            )
            await self._begin_anew()
        elif any(ended):
            _log.warning(
                "%s left %d transactions in flight: %d committed, %d aborted",
                worker.name, sum(ended), *ended,
            )  # fmt: skip
