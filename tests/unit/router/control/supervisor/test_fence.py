"""Resolving the in-doubt transactions of a dead worker."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from actors.ipc.control import ControlClosed
from router.control.supervisor.fence import Report, end_transactions, verdict


class Shard:
    """A fake connection to a shard, which answers every request with its open transactions.

    `report` maps each transaction's ID to its commit number, or to 0 if the shard has not executed
    it. The shard dies after answering `dies_at` requests.
    """

    def __init__(self, report: Report, dies_at: int = 9) -> None:
        self.report = report
        self.dies_at = dies_at
        self.heard: list[dict[str, Any]] = []

    def start_request(self, message: dict[str, Any]) -> asyncio.Future[Any]:
        answer = asyncio.get_running_loop().create_future()
        if len(self.heard) == self.dies_at:
            answer.set_exception(ControlClosed("dead"))
        else:
            answer.set_result([(id, number, 1000 + number) for id, number in self.report.items()])
        self.heard.append(message)
        return answer

    def notify(self, message: dict[str, Any]) -> None:
        self.heard.append(message)


def ended(*shards: Shard, lost: bool = False, logged: bool = True) -> tuple[int, int] | None:
    async def end() -> tuple[int, int] | None:
        answers = [shard.start_request({"op": "fence"}) for shard in shards]
        return await end_transactions(dict(enumerate(shards)), answers, lost=lost, logged=logged)

    return asyncio.run(end())


def test_what_was_executed_anywhere_is_executed_everywhere() -> None:
    reports: list[Report] = [{1: 77, 2: 0}, {1: 0, 3: 0}]
    assert verdict(reports) == ([(1, 77)], [2, 3])


def test_locks_are_kept_until_all_have_executed_their_parts() -> None:
    shards = [Shard({1: 77, 2: 0}), Shard({1: 0, 3: 0}), Shard({})]
    assert ended(*shards) == (1, 2)
    complete = {"op": "complete", "transactions": [(1, 77)], "times": [(1, 1077)]}
    release = {"op": "end-transactions", "transactions": [1, 2, 3]}
    assert [shard.heard[1:] for shard in shards] == [[complete, release]] * 2 + [[release]]


@pytest.mark.parametrize("dies_at", [0, 1])
def test_if_a_shard_dies_as_well_the_logs_decide(dies_at: int) -> None:
    """If both a worker and a shard die, the worker's open transaction keeps its locks.

    It stays open until the AOFs show whether it committed. Without AOFs, it is ended at once.
    """
    shards = [Shard({1: 77}), Shard({1: 0}, dies_at)]
    assert ended(*shards) is None
    assert all(message["op"] != "end-transactions" for shard in shards for message in shard.heard)
    assert ended(Shard({1: 77}), Shard({1: 0}, dies_at), logged=False) is not None


def test_a_shard_that_has_died_before_matters_only_if_something_is_under_way() -> None:
    assert ended(Shard({}), Shard({}), lost=True) == (0, 0)
    assert ended(Shard({}), Shard({4: 0}), lost=True) is None
