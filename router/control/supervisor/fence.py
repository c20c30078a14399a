"""What becomes of the transactions of a coordinator that has died: `end_transactions`.

Its participants (shards) are asked first, all of them: each closes the links to the dead process,
so that nothing it has sent can be executed any more, and then reports the transactions that it
holds locks for, and whether it has executed its part. A part executed anywhere means that all have
to be; every participant holds its part by then (router/worker/transactions/async_transaction.py).
Without one, nobody has seen anything, and all is dropped.

Parts that were sent without PREPARE are in the worker's journal, and go to the participants with
the question. They execute those that they have not received.

Until all have executed what is to be, participants keep what is locked: then nobody has seen
anything of a transaction whose part is lost with a shard. That happens if a shard dies as well as
the coordinator, in the middle of a commit. Nobody else has that part, and whether it was executed
only its log can tell: so all shards load their logs, which have each transaction everywhere or
nowhere (persistence/aof/recovery).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any, Protocol

Report = dict[int, int]
"""Transaction id -> its number if this participant has executed its part, else 0."""


class Participant(Protocol):
    """A control link (actors/ipc/control)."""

    def start_request(self, message: dict[str, Any]) -> asyncio.Future[Any]: ...
    def notify(self, message: dict[str, Any]) -> None: ...


def verdict(reports: Iterable[Report]) -> tuple[list[tuple[int, int]], list[int]]:
    """The transactions to commit, with their numbers, and those to drop; in the order of ids."""
    numbers: dict[int, int] = {}
    for report in reports:
        for id, number in report.items():
            numbers[id] = max(numbers.get(id, 0), number)
    return (
        sorted((id, number) for id, number in numbers.items() if number),
        sorted(id for id, number in numbers.items() if not number),
    )


async def leave_participant(participant: Participant, worker: int, epoch: int) -> int:
    """A living worker will not speak to this shard any more: drop what is locked there for it.

    The coordinator does the rest, as if the shard had died. How many transactions there were.
    """
    question = {"op": "fence", "worker": worker, "epoch": epoch, "parts": []}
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
    """Ask shards, given by their indexes, what a dead worker has left; `sent` is from its journal.

    They must be told before they can hear of its successor.
    """
    parts: dict[int, list[tuple[int, bytes]]] = {}
    for shard, position, run in sent:
        parts.setdefault(shard, []).append((position, run))
    question = {"op": "fence", "worker": worker, "epoch": epoch}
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
    """Settle what a dead worker has left; how many were committed, and how many dropped.

    lost: a shard has died as well that may have had a part. One may also die meanwhile.
    logged: the participants have logs. Then only these can tell what has happened, and this returns
    None.
    """
    answered = await asyncio.gather(*answers, return_exceptions=True)
    rows: list[Any] = [[] if isinstance(one, BaseException) else one for one in answered]
    reports = [{id: number for id, number, _ in some} for some in rows]
    lost = lost or any(isinstance(one, BaseException) for one in answered)
    commit, drop = verdict(reports)
    if commit and not (lost and logged):
        times = {id: time_ms for some in rows for id, number, time_ms in some if number}
        order = {"op": "complete", "transactions": commit, "times": list(times.items())}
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
    """Let go of what these transactions have locked; what is not committed is forgotten."""
    ids = list(ids)
    if ids:
        for one in participants:
            one.notify({"op": "end-transactions", "transactions": ids})
