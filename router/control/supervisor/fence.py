"""Commits or aborts the cross-shard transactions of a worker that has died.

A worker commits such a transaction by having each shard execute its part. If the worker dies
midway, some shards may have executed their parts while others have not. The router then takes over:

1. Each shard fences the worker: it disconnects, so that no further request from it can execute.
2. Each shard reports the worker's open transactions, and whether it has executed its part of each.
3. If any shard has executed its part, the others are told to execute theirs. Otherwise no client
   has seen any effect, and the transaction is aborted.
4. Only then do the shards release their locks, so that no client sees half a transaction.

Step 3 is possible because no part executes until every shard has received its own. One-phase
commits are the exception, so the worker logs their parts in shared memory. The router sends those
along in step 1, and each shard executes any that it missed. A bundle (protocol/bundles) may have to
wait for the locks that step 4 releases, so the steps repeat until it has executed everywhere.

If a shard dies too, only its AOF shows whether it executed its part. With the AOF on, all shards
then reload their AOFs, and recovery applies each transaction everywhere or nowhere
(persistence/aof/recovery). With it off, the surviving shards' reports decide.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol

from actors.ipc.messages import Complete, Fence, ToChild
from persistence.commit.debts import WAITING

POLL_SECONDS: Final = 0.005

Report = dict[int, int]
"""Maps a transaction's ID to its commit number, or to 0 if the shard has not executed its part.

A bundle that has yet to execute has WAITING instead.
"""


class Participant(Protocol):
    """The router's control connection to one shard (see actors/ipc/control).

    The router uses it to resolve the transactions that a dead worker left in that shard.
    """

    def start_request(self, message: ToChild) -> asyncio.Future[Any]: ...
    def notify(self, message: ToChild) -> None: ...


def still_waiting(reports: Iterable[Report]) -> set[int]:
    """Return the IDs of the bundles that some shard has yet to execute."""
    return {id for report in reports for id, number in report.items() if number == WAITING}


def verdict(reports: Sequence[Report]) -> tuple[list[tuple[int, int]], list[int]]:
    """Decide which of a dead worker's transactions commit: those that any shard has executed.

    Each shard's report maps a transaction ID to its commit number, or to 0 if the shard has not
    executed it. Return the sorted (ID, commit number) pairs to commit and IDs to abort. For
    example, the reports {1: 7, 2: 0} and {1: 0} give ([(1, 7)], [2]). A bundle that is still
    waiting on some shard is in neither list.
    """
    numbers: dict[int, int] = {}
    for report in reports:
        for id, number in report.items():
            numbers[id] = max(numbers.get(id, 0), number)
    for id in still_waiting(reports):
        del numbers[id]
    return (
        sorted((id, number) for id, number in numbers.items() if number),
        sorted(id for id, number in numbers.items() if not number),
    )


async def leave_participant(participant: Participant, worker: int, epoch: int) -> int:
    """Make the shard `participant` disconnect a worker and release that worker's locks.

    Use this when their connection has failed, but both processes are still running. `worker` is the
    worker's index, and `epoch` identifies its current process. Return the number of transactions
    whose locks were released.
    """
    question: Fence = {"op": "fence", "worker": worker, "epoch": epoch, "parts": []}
    report = await participant.start_request(question)
    ids = sorted(id for id, *_ in report)
    # The worker itself ends these transactions on the other shards, as if this shard had died.
    release([participant], ids)
    return len(ids)


def ask_participants(
    participants: Mapping[int, Participant],
    worker: int,
    epoch: int,
    sent: Iterable[tuple[int, int, bytes]] = (),
) -> list[asyncio.Future[Any]]:
    """Make each shard disconnect a dead worker and report that worker's open transactions.

    Return a future for each report. Call this before the shards learn of the worker's replacement.

    - `participants`: the connections to the shards, by shard index.
    - `worker`, `epoch`: the worker's index, and the number that identifies its dead process.
    - `sent`: the commits that the worker was sending when it died, as (shard index, sequence
      number, commands). Each shard executes those that it had not received.
    """
    parts: dict[int, list[tuple[int, bytes]]] = {}
    for shard, position, run in sent:
        parts.setdefault(shard, []).append((position, run))
    question: Fence = {"op": "fence", "worker": worker, "epoch": epoch, "parts": []}
    return [
        one.start_request({**question, "parts": parts.get(shard, [])})
        for shard, one in participants.items()
    ]


async def end_transactions(
    participants: Mapping[int, Participant],
    answers: Iterable[asyncio.Future[Any]],
    *,
    lost: bool,
    logged: bool,
    ask_again: Callable[[], list[asyncio.Future[Any]] | None] = list,
) -> tuple[int, int] | None:
    """Commit or abort a dead worker's transactions, and return (number committed, number aborted).

    `answers` is the result of `ask_participants`. `lost` means that a shard that may have taken
    part has died too. `logged` means that the AOF is on. While bundles are waiting, `ask_again`
    returns fresh answers, or None if their keys may never be unlocked.

    Return None if a shard's death leaves an outcome that only the AOFs can decide. The keys then
    stay locked, and the caller must make all shards reload their AOFs.
    """
    committed = aborted = 0
    while outcome := await _end_decided(participants, answers, lost=lost, logged=logged):
        commits, aborts, has_more = outcome
        committed, aborted = committed + commits, aborted + aborts
        if not has_more:
            return committed, aborted
        if not (commits or aborts):
            await asyncio.sleep(POLL_SECONDS)
        if (fresh := ask_again()) is None:
            break
        answers = fresh
    return None


async def _end_decided(
    participants: Mapping[int, Participant],
    answers: Iterable[asyncio.Future[Any]],
    *,
    lost: bool,
    logged: bool,
) -> tuple[int, int, bool] | None:
    """Take steps 3 and 4 once. Return (commits, aborts, whether bundles are still waiting)."""
    answered = await asyncio.gather(*answers, return_exceptions=True)
    rows: list[Any] = [[] if isinstance(one, BaseException) else one for one in answered]
    reports = [{id: number for id, number, _ in some} for some in rows]
    lost = lost or any(isinstance(one, BaseException) for one in answered)
    commit, drop = verdict(reports)
    if commit and not (lost and logged):
        times = {id: time_ms for some in rows for id, number, time_ms in some if number}
        order: Complete = {"op": "complete", "transactions": commit, "times": list(times.items())}
        completed = [
            one.start_request(order)
            for one, report in zip(participants.values(), reports, strict=True)
            if report
        ]
        done = await asyncio.gather(*completed, return_exceptions=True)
        lost = lost or any(isinstance(one, BaseException) for one in done)
    if lost and logged and any(reports):
        return None
    release(participants.values(), (*(id for id, _ in commit), *drop))
    return len(commit), len(drop), bool(still_waiting(reports))


def release(participants: Iterable[Participant], ids: Iterable[int]) -> None:
    """Make the shards unlock the transactions in `ids`, and discard their uncommitted work."""
    ids = list(ids)
    if ids:
        for one in participants:
            one.notify({"op": "end-transactions", "transactions": ids})
