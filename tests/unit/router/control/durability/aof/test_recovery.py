"""How the router directs AOF recovery: at startup, when one shard restarts, and after crashes."""

from __future__ import annotations

import asyncio
from typing import Any

from persistence.aof.annotations import Generation
from persistence.commit.debts import Owed
from router.control.durability.aof.recovery import Recovery
from router.control.supervisor.child import Child, Role

COMMAND = [5, 0, b"PING"]  # a subtransaction: time, database, RESP


def number(transaction: int, participants: int) -> int:
    return transaction << 12 | participants


class Debts:
    """A fake InDoubtResolver, which commits or aborts transactions left open by a crash."""

    def __init__(self) -> None:
        self.owed: dict[int, Owed] = {}  # by shard: the commits and aborts it has yet to apply
        self.settled = asyncio.Event()  # clear it to make `over` wait
        self.settled.set()
        self.asked: list[int] = []

    async def over(self) -> None:
        await self.settled.wait()

    async def ask_logs(self, shard: int) -> None:
        self.asked = [*self.asked, shard]

    def owed_by(self, shard: int) -> Owed:
        return self.owed.get(shard, Owed())


class Start:
    """Fake shards that ask the router to recover their AOFs at startup."""

    def __init__(self, shards: int = 2) -> None:
        self.shards = [Child(Role.SHARD, index) for index in range(shards)]
        self.recovery = Recovery(shards)
        self.debts = Debts()
        self.recovery.settlement = self.debts  # type: ignore[assignment]
        self.orders: list[Any] = []
        self.skipped: list[int] = []
        self.recovery.skip_serials = self.skipped.append

    async def ask(self, index: int) -> Any:
        answer = await self.recovery.answer(self.shards[index], {"op": "recover"})
        if answer is None or "lead" not in answer:
            return answer
        # The router has picked this shard to recover all the AOFs. Pretend that it did, and that
        # the AOF of shard i ends at sequence number 10 + i.
        self.orders.append(answer)
        positions = [(1, 10 + shard.index) for shard in self.shards]
        result = {"op": "recovered", "released": False, "serial": 77}
        result["generation"] = Generation.after(1, positions, is_start=True)
        result["debtors"] = [debt[0] for debt in answer["debts"]]
        return self.recovery.answer(self.shards[index], result)

    async def ask_all(self) -> list[Any]:
        return await asyncio.gather(*map(self.ask, range(len(self.shards))))


def test_one_shard_recovers_all_logs_once_all_have_asked() -> None:
    async def start() -> None:
        begun = Start()
        first = asyncio.ensure_future(begun.ask(0))
        await asyncio.sleep(0)
        assert not begun.orders
        assert await begun.ask(1) == await first
        assert (first.result()["generation"].number, first.result()["scan"]) == (2, False)
        assert begun.orders == [{"lead": 2, "debts": []}]
        assert [begun.recovery.board.synced(shard) for shard in (0, 1)] == [10, 11]
        assert begun.skipped == [77]

    asyncio.run(start())


def test_a_shard_that_starts_alone_is_told_what_to_redo_and_to_discard() -> None:
    async def start() -> None:
        begun = Start()
        await begun.ask_all()
        void, missing = number(3, 2), number(4, 2)
        begun.debts.owed[0] = Owed([[missing, *COMMAND]], [void])
        answer = await begun.ask(0)
        assert (answer["aborted"], answer["owed"]) == ([void], [[0, missing, *COMMAND]])
        assert answer["scan"]

    asyncio.run(start())


def test_what_is_owed_when_all_start_is_left_to_the_leader() -> None:
    async def start() -> None:
        begun = Start()
        begun.debts.owed[1] = Owed([[number(1, 2), *COMMAND]])
        answers = await begun.ask_all()
        assert begun.orders[0]["debts"] == [[1, number(1, 2), *COMMAND]]
        assert [answer["scan"] for answer in answers] == [False, True]
        assert answers[1]["owed"] == (await begun.ask(1))["owed"] == []

    asyncio.run(start())


def test_the_successor_of_a_dead_leader_takes_over() -> None:
    async def start() -> None:
        begun = Start()
        other = asyncio.ensure_future(begun.ask(1))
        assert "lead" in await begun.recovery.answer(begun.shards[0], {"op": "recover"})
        begun.shards[0].epoch += 1
        assert await begun.ask(0) == await other

    asyncio.run(start())


def test_a_dead_shard_gets_no_answer() -> None:
    async def start() -> None:
        begun = Start()
        begun.debts.settled.clear()
        dead = asyncio.ensure_future(begun.ask(0))
        await asyncio.sleep(0)
        begun.shards[0].epoch += 1
        begun.debts.settled.set()
        assert await dead is None
        await begun.ask_all()
        assert len(begun.orders) == 1

    asyncio.run(start())


def test_a_part_that_can_t_be_run_again_needs_all_logs_once() -> None:
    async def start() -> None:
        begun = Start()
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
