"""Resolves the in-doubt transactions of a worker that has died; see `end_transactions`.

A transaction has one *part*, its commands, for each participating shard. First, every participant
is fenced: it closes its connections to the dead worker, so nothing more from that worker can
execute. It then reports the transactions that it holds locks for, and whether it has executed its
part. If any part has executed, all must; by then every participant has received its part
(router/worker/transactions/async_transaction.py). If none has executed, no client has seen any
effect, and the transaction is aborted.

Parts that were sent without PREPARE are in the worker's intent log (its journal), and are included
in the fence request. Participants execute any that they had not received.

Participants keep their locks until all have executed their parts, so no client sees a transaction
that lost a part. That happens if a shard dies along with the worker in the middle of a commit. No
other process has that part, and only the shard's AOF shows whether it executed. All shards then
reload their AOFs, and recovery applies each transaction everywhere or nowhere
(persistence/aof/recovery).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any, Protocol

from actors.ipc.messages import Complete, Fence, ToChild

Report = dict[int, int]
"""Transaction id -> its number if this participant has executed its part, else 0."""


class Participant(Protocol):
    """A control link to a shard (actors/ipc/control)."""

    def start_request(self, message: ToChild) -> asyncio.Future[Any]: ...
    def notify(self, message: ToChild) -> None: ...


def verdict(reports: Iterable[Report]) -> tuple[list[tuple[int, int]], list[int]]:
    """Decide a dead worker's transactions from the shards' reports.

    A transaction commits if any shard has executed its part. Return the (ID, transaction number)
    pairs to commit and the IDs to abort, both sorted.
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
    """Release the locks on one shard of a live worker that has lost its connection to that shard.

    Return the number of transactions released. The worker handles the rest as if the shard had
    died.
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

    Return one future per shard. `sent` lists the (shard, position, transaction part) entries of the
    worker's intent log, which the shards execute if they missed them. Call this before the shards
    can learn of the worker's replacement.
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

    `answers` comes from `ask_participants`. `lost` means that a shard that may have taken part has
    also died, which can also happen during this call. `logged` means that the shards have AOFs. If
    both hold, only the AOFs can decide the outcome, and this returns None.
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
    """Release these transactions' locks, discarding anything uncommitted."""
    ids = list(ids)
    if ids:
        for one in participants:
            one.notify({"op": "end-transactions", "transactions": ids})
