"""Tests adding a shard when the new process dies, or the configuration changes meanwhile.

See also tests/integration/test_growing.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from router.config import Config
from router.control.configurator import Configurator
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.supervisor.child import Child, Role
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.resizing.resizer import ResizeError, Resizer
from router.control.topology.slot_migration.limits import Verdict


def test_a_shard_that_dies_before_it_has_joined_does_not_join() -> None:
    """If a new shard dies before it is put into service, the resize fails and removes it.

    Regression: the dead shard stayed in the shard list forever, and was never restarted.
    """
    shard = Child(Role.SHARD, 2, ready=True, joined=False)
    told: list[str] = []

    async def begin_generation() -> None:
        shard.ready = False

    async def resize(
        _: int, prepare: Callable[[], Awaitable[Any]], join: Any, _budget: Any
    ) -> None:
        await (await prepare())()
        await join()

    shards: list[Any] = [Mock(index=0), Mock(index=1)]

    async def begin_shard() -> Child:
        shards.append(shard)
        return shard

    supervisor: Any = Mock(
        shards=shards,
        begin_shard=begin_shard,
        ask=AsyncMock(return_value=[True]),
        join=AsyncMock(side_effect=AssertionError("it joins")),
        end_shard=AsyncMock(side_effect=lambda: told.append("end")),
    )
    members = AsyncMock(remove=AsyncMock(side_effect=lambda _: told.append("remove")))
    resizer = Resizer(
        Config(values={"sched-batch": "no"}),
        supervisor,
        Scheduler(),
        Mock(),
        AsyncMock(prepare_generation=AsyncMock(return_value=begin_generation)),
        Mock(),
        Mock(ownership=Mock(resize=resize)),
        members,
        AsyncMock(),
    )
    with pytest.raises(ResizeError, match="shard 2 exited"):
        asyncio.run(resizer.resize(3))
    assert told == ["end", "remove"]


def test_a_shard_that_is_dead_when_it_joins_is_started(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new shard that died before joining the server is restarted when it joins.

    The supervisor did not restart it at the time, because it restarts only shards that have joined.
    """

    async def scenario() -> None:
        supervisor = Supervisor(Mock(shards=2, workers=1, slots=[], nodes=[]))
        shard = Child(Role.SHARD, 2, epoch=3, joined=False)
        supervisor.shards.append(shard)
        started: list[Child] = []

        async def fork(child: Child) -> None:
            started.append(child)
            child.process = Mock()

        monkeypatch.setattr(supervisor, "_fork", fork)
        await supervisor.join(shard)
        assert started == [shard]

    asyncio.run(scenario())


def test_others_are_configured_while_a_new_shard_waits_for_a_save() -> None:
    """Regression: every CONFIG SET was blocked until the save had finished."""

    async def scenario() -> None:
        configurator: Any = Configurator.__new__(Configurator)
        scheduler = configurator.scheduler = Scheduler()
        configurator.resizer = Resizer(Mock(), Mock(shards=[1, 2]), scheduler, *[Mock()] * 6)
        configurator._check = lambda pairs, local, in_exec, inherited: dict(pairs)
        done: list[dict[str, int]] = []

        async def change(changes: dict[str, int], in_exec: bool, keeps_users: bool) -> None:
            done.append(changes)

        configurator._change = change
        async with scheduler.run(Operation.SAVE):
            more = asyncio.create_task(configurator.change([("shards", 3)]))
            await asyncio.sleep(0)
            await configurator.change([("shards", 1)])
            await configurator.change([("timeout", 5)])
            assert done == [{"shards": 1}, {"timeout": 5}]
        await more
        assert done[2:] == [{"shards": 3}]

    asyncio.run(scenario())


def test_a_removal_that_keeps_failing_is_abandoned(monkeypatch: pytest.MonkeyPatch) -> None:
    shards = [Mock(leaving=False), Mock(leaving=True)]
    config = Config(values={"sched-batch": "no"})
    resizer = Resizer(config, Mock(shards=shards), Scheduler(), *[Mock()] * 6)
    resizer._jobs = [Mock(error="a database was flushed", only_left_slots=False)]
    monkeypatch.setattr(resizer, "_move", AsyncMock(side_effect=[False] * 3))
    resizer._moves.rewrite_aof = AsyncMock()
    monkeypatch.setattr(resizer, "_rest", AsyncMock())
    monkeypatch.setattr(f"{Resizer.__module__}.follow_process_count", Mock())
    asyncio.run(resizer._rebalance(1))
    assert resizer.figures()["error"] == "a database was flushed"
    assert (resizer.wanted, shards[1].leaving) == (2, False)


@pytest.mark.parametrize(("needed", "staying"), [(500, set()), (501, {7})])
def test_bulky_slots_stay_only_in_a_tight_split(needed, staying) -> None:
    resizer = Resizer(*(Mock() for _ in range(9)))
    resizer._plan = AsyncMock()
    verdicts = Verdict(needed, 1000, 0, 0, bulky=[7]), Verdict(100, 1000, 0, 0)
    resizer._moves.assess = AsyncMock(side_effect=verdicts)
    asyncio.run(resizer.admit(2))
    assert resizer._pinned == staying
