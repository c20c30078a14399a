"""Resolves the in-doubt transactions of a worker that has died; see `end_transactions`.

A cross-shard transaction has one *part* (subtransaction) for each participating shard. First, every
participant *fences* the dead worker: it disconnects, so that nothing more from that worker can
execute. It then reports the transactions that it holds locks for, and whether it has executed its
part of each.

If any part has executed, the others must execute too. They can, because no part executes until
every participant has received its own (router/worker/transactions/async_transaction.py). If no part
has executed, no client has seen any effect, and the transaction is aborted.

One-phase commits skip PREPARE, so a participant may not have received its part. The worker keeps
these parts in its intent log. The router sends them with the request to fence, and participants
execute any that they had not received.

Participants keep their locks until all have executed their parts, so that no client sees half a
transaction.

If a shard dies along with the worker in the middle of a commit, its part may be lost. No other
process has that part, and only the shard's AOF shows whether it executed. All shards then reload
their AOFs, and recovery applies each transaction everywhere or nowhere (persistence/aof/recovery).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any, Protocol

from actors.ipc.messages import Complete, Fence, ToChild

Report = dict[int, int]
"""Maps a transaction's ID to its commit number, or to 0 if the shard has not executed its part."""


class Participant(Protocol):
    """The router's control connection to one shard (see actors/ipc/control).

    The router uses it to resolve the transactions that a dead worker left in that shard.
    """

    def start_request(self, message: ToChild) -> asyncio.Future[Any]: ...
    def notify(self, message: ToChild) -> None: ...


def verdict(reports: Iterable[Report]) -> tuple[list[tuple[int, int]], list[int]]:
    """Decide from the shards' reports which of a dead worker's transactions commit.

    Each report maps the IDs of a shard's open transactions to a number. That is the transaction's
    commit number if the shard has executed its share of the commit, and otherwise 0. A transaction
    commits if any shard reports a nonzero number.

    Return the (ID, commit number) pairs to commit and the IDs to abort, both sorted.
    """
    numbers: dict[int, int] = {}
    for report in reports:
        for id, number in report.items():
            numbers[id] = max(numbers.get(id, 0), number)
    return (
        sorted((id, number) for id, number in numbers.items() if number),
        sorted(id for id, number in numbers.items() if not number),
    )


async def leave_participant(participant: Participant, worker: int, epoch: int) -> int:
    """Make the shard `participant` disconnect a worker and release that worker's locks.

    Use this when their connection has failed, but both processes are still running. `worker` is the
    worker's index, and `epoch` identifies its current process. The worker itself ends its
    transactions on the other shards, as if this shard had died.

    Return the number of transactions whose locks were released.
    """
    question: Fence = {"op": "fence", "worker": worker, "epoch": epoch, "parts": []}
    report = await participant.start_request(question)
    ids = sorted(id for id, *_ in report)
    release([participant], ids)
    return len(ids)


def ask_participants(
    participants: Mapping[int, Participant],
    worker: int,
    epoch: int,
    sent: Iterable[tuple[int, int, bytes]] = (),
) -> list[asyncio.Future[Any]]:
    """Make each shard stop accepting a dead worker's requests and report its open transactions.

    Return a future for each shard's report. Call this before the shards can learn of the worker's
    replacement. `participants` is keyed by shard index. `worker` is the worker's index, and `epoch`
    tells the dead process apart from its replacement.

    The worker may have died after sending a commit to only some shards. So `sent` lists the commits
    that it was sending, and each shard executes those that it missed. An entry is (shard, position,
    commands), where `position` is the commit's place in the order that all shards follow
    (actors/ipc/rounds).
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
) -> tuple[int, int] | None:
    """Commit or abort a dead worker's transactions, and return (number committed, number aborted).

    `answers` are the shards' reports of those transactions, from `ask_participants`. `lost` means
    that a shard that may have taken part has died too. `logged` means that the AOF is enabled.

    Return None if there is a transaction to resolve, the AOF is enabled, and a shard has died
    before or during this call. Only the AOFs can decide the outcome then. The locks are kept, and
    the caller must make all shards reload their AOFs.
    """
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
    if lost and logged and (commit or drop):
        return None
    release(participants.values(), (*(id for id, _ in commit), *drop))
    return len(commit), len(drop)


def release(participants: Iterable[Participant], ids: Iterable[int]) -> None:
    """Make the shards unlock the transactions in `ids`, and discard their uncommitted work."""
    ids = list(ids)
    if ids:
        for one in participants:
            one.notify({"op": "end-transactions", "transactions": ids})
