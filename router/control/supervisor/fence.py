"""Resolves the in-doubt transactions of a worker that has died; see `end_transactions`.

First, every participant (shard) is fenced: it closes its links to the dead worker, so nothing more
from that worker can execute. It then reports the transactions that it holds locks for, and whether
it has executed its part. If any part has executed, all must; by then every participant has its part
(router/worker/transactions/async_transaction.py). If none has, no client has seen any effect, and
the transaction is aborted.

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
    """Return the transactions to commit, with their numbers, and the IDs to abort, both sorted."""
    numbers: dict[int, int] = {}
    for report in reports:
        for id, number in report.items():
            numbers[id] = max(numbers.get(id, 0), number)
    return (
        sorted((id, number) for id, number in numbers.items() if number),
        sorted(id for id, number in numbers.items() if not number),
    )


async def leave_participant(participant: Participant, worker: int, epoch: int) -> int:
    """Release a shard's locks for a live worker that has dropped its link to that shard.

    The worker handles the rest as if the shard had died. Return the number of transactions.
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
    """Fence a dead worker on each shard, and request its open transactions.

    `sent` comes from its intent log. Call this before the shards can learn of its replacement.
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
    """Resolve a dead worker's transactions. Return the numbers committed and aborted.

    `lost`: a shard that may have had a part has also died; one may also die during this call.
    `logged`: the shards have AOFs. If both hold, only the AOFs can decide, and this returns None.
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
