"""What each shard is told to do with its log when all start, when one does, and when they die."""

from __future__ import annotations

import asyncio
from typing import Any

from persistence.commit.debts import Owed
from router.control.durability.recovery import Recovery
from router.control.supervisor.child import Child, Role

COMMAND = [5, 0, b"PING"]  # of a part: time, database, RESP


def number(transaction: int, participants: int) -> int:
    return transaction << 12 | participants


class Debts:
    """What dead shards owe; `over` waits for what is under way."""

    def __init__(self) -> None:
        self.owed: dict[int, Owed] = {}
        self.settled = asyncio.Event()
        self.settled.set()
        self.asked: list[int] = []

    async def over(self) -> None:
        await self.settled.wait()

    async def ask_logs(self, shard: int) -> None:
        self.asked = [*self.asked, shard]

    def owed_by(self, shard: int) -> Owed:
        return self.owed.get(shard, Owed())


class Start:
    """The shards of one server, which ask for what to do with logs of these parts."""

    def __init__(self, *logs: list[int]) -> None:
        self.logs = list(logs)
        self.shards = [Child(Role.SHARD, index) for index in range(len(logs))]
        self.recovery = Recovery(len(logs))
        self.debts = Debts()
        self.recovery.settlement = self.debts  # type: ignore[assignment]

    async def ask(self, index: int) -> Any:
        shard = self.shards[index]
        parts = [[one, one & 0xFFF] for one in self.logs[index]]
        self.recovery.answer(shard, {"op": "parts", "parts": parts})
        question = {"op": "recover", "era": 1, "intact": True}
        return await self.recovery.answer(shard, question)

    async def ask_all(self) -> list[Any]:
        return await asyncio.gather(*map(self.ask, range(len(self.shards))))


def test_what_one_log_lacks_goes_from_all() -> None:
    async def start() -> None:
        whole, torn = number(1, 2), number(2, 2)
        answers = await Start([whole, torn], [whole]).ask_all()
        assert [answer["drop"] for answer in answers] == [[1], []]
        assert [answer["era"] for answer in answers] == [2, 2]

    asyncio.run(start())


def test_a_shard_that_starts_alone_has_what_it_owes_and_not_what_it_must_not() -> None:
    async def start() -> None:
        begun = Start([number(1, 2)], [number(1, 2)])
        await begun.ask_all()
        done, void, missing = number(2, 2), number(3, 2), number(4, 2)
        begun.logs[0] = [done, void]
        begun.debts.owed[0] = Owed([[done, *COMMAND], [missing, *COMMAND]], [void])
        answer = await begun.ask(0)
        assert (answer["drop"], answer["owed"]) == ([1], [[missing, *COMMAND]])

    asyncio.run(start())


def test_what_is_owed_when_all_start_counts_as_there_and_by_itself_from_then_on() -> None:
    """Its other parts are of the era before."""

    async def start() -> None:
        paid, torn = number(1, 2), number(2, 3)
        begun = Start([paid, torn], [], [])
        begun.debts.owed[1] = Owed([[paid, *COMMAND], [torn, *COMMAND]])
        answers = await begun.ask_all()
        assert [answer["drop"] for answer in answers] == [[1], [], []]
        assert answers[1]["owed"] == [[number(1, 1), *COMMAND]]
        # It dies after it has run that, before it is ready.
        begun.logs[1] = [number(1, 1)]
        assert (await begun.ask(1))["owed"] == []

    asyncio.run(start())


def test_a_shard_that_died_before_it_has_mended_its_log_is_told_again() -> None:
    async def start() -> None:
        first, second, torn = number(1, 2), number(2, 2), number(3, 2)
        begun = Start([first, torn, second], [first, second])
        assert [answer["drop"] for answer in await begun.ask_all()] == [[1], []]
        begun.shards[0].epoch += 1
        assert (await begun.ask(0))["drop"] == [1]
        begun.logs[0] = [first, second]  # what was dropped has become blank lines
        assert (await begun.ask(0))["drop"] == []

    asyncio.run(start())


def test_numbers_that_went_may_come_again() -> None:
    """They begin anew with the workers: acknowledged writes went when a shard started alone."""

    async def start() -> None:
        again, torn = number(1, 2), number(2, 2)
        begun = Start([again, torn], [again])
        assert (await begun.ask_all())[0]["drop"] == [1]
        for shard in begun.shards:
            begun.recovery.shard_ready(shard.index)
        begun.recovery.begin_serving()
        begun.logs = [[again, torn], [again, torn]]
        assert (await begun.ask(0))["drop"] == []

    asyncio.run(start())


def test_what_a_dead_shard_has_reported_counts_no_more() -> None:
    async def start() -> None:
        whole = number(1, 2)
        begun = Start([whole], [whole])
        begun.debts.settled.clear()
        dead = asyncio.ensure_future(begun.ask(0))
        await asyncio.sleep(0)
        begun.shards[0].epoch += 1
        begun.debts.settled.set()
        assert await dead is None
        assert [answer["drop"] for answer in await begun.ask_all()] == [[], []]

    asyncio.run(start())


def test_a_part_that_can_t_be_run_again_needs_all_logs_once() -> None:
    async def start() -> None:
        begun = Start([], [])
        await begun.ask_all()
        begun.debts.owed[1] = Owed(doubted=[number(7, 2)])
        await begun.ask(0)
        assert begun.debts.asked == []
        await begun.ask(1)
        assert begun.debts.asked == [1]
        begun.recovery.begin_anew()
        await begun.ask_all()
        await begun.ask(1)
        assert begun.debts.asked == [1]

    asyncio.run(start())
