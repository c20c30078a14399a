"""How the supervisor waits for shards and workers at startup, tested with fake processes.

tests/integration/test_supervisor.py uses real ones.
"""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from router.control.clients.refusals import Refusals
from router.control.supervisor.child import Child, Role
from router.control.supervisor.supervisor import LoadFailed, StartError, Supervisor


async def pass_on() -> None:
    """Let the other tasks run until they block."""
    for _ in range(20):
        await asyncio.sleep(0)


class Start:
    """A supervisor with two fake shards that are still loading their data."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, workers: int = 0) -> None:
        plan = Mock(shards=2, workers=workers, slots=[], nodes=[])
        plan.page.shard.return_value = 0
        self.supervisor = Supervisor(plan)
        monkeypatch.setattr(self.supervisor, "_fork", AsyncMock())
        monkeypatch.setattr(self.supervisor, "_first_ready", AsyncMock())
        monkeypatch.setattr("router.control.supervisor.supervisor.SHORT_LOAD_SECONDS", 0)
        for shard in self.supervisor.shards:
            shard.process, shard.loading = Mock(), True

    def end(self, shard: Child) -> None:
        """Mark the shard as exited, as `Supervisor._died` does."""
        shard.unloadable, shard.loading = shard.loading, False
        shard.process, shard.ready = None, False
        shard.changed.set()

    def load(self, shard: Child) -> None:
        self.supervisor._requested(shard, shard.epoch, {"op": "ready"})


@pytest.mark.parametrize("index", [0, 1])
@pytest.mark.parametrize("is_loaded", [False, True])
def test_a_start_ends_with_any_shard(
    monkeypatch: pytest.MonkeyPatch, index: int, is_loaded: bool
) -> None:
    """Startup fails as soon as any shard dies.

    Regression: startup noticed only the death of shard 0. If another shard died, shard 0 waited
    forever for that shard's AOF.
    """

    async def scenario() -> None:
        start = Start(monkeypatch)
        shard = start.supervisor.shards[index]
        starting = asyncio.create_task(start.supervisor.start())
        await pass_on()
        assert not starting.done()
        if is_loaded:
            start.load(shard)
            await pass_on()
        start.end(shard)
        with pytest.raises(StartError) as error:
            await asyncio.wait_for(starting, 10)
        assert isinstance(error.value, LoadFailed) is not is_loaded

    asyncio.run(scenario())


def test_a_start_ends_when_all_shards_have_their_data(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        start = Start(monkeypatch)
        starting = asyncio.create_task(start.supervisor.start())
        for shard in reversed(start.supervisor.shards):
            await pass_on()
            assert not starting.done()
            start.load(shard)
        await asyncio.wait_for(starting, 10)
        assert not start.supervisor.is_loading

    asyncio.run(scenario())


def test_shards_come_and_go_while_workers_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """A shard can be added or can die while the workers are still starting.

    Regression: a new shard caused LOADING errors, and a dead one aborted the server's startup.
    """

    async def scenario() -> None:
        start = Start(monkeypatch, workers=1)
        supervisor = start.supervisor
        shards = tuple(supervisor.shards)
        monkeypatch.setattr(supervisor, "_restart", AsyncMock())
        for shard in shards:
            start.load(shard)
        worker_ready = asyncio.Event()
        monkeypatch.setattr(supervisor, "_first_ready", lambda child: worker_ready.wait())
        starting = asyncio.create_task(supervisor.start())
        await pass_on()
        supervisor.shards.append(Child(Role.SHARD, 2, joined=False))
        assert not supervisor.is_loading
        shards[0].process = Mock(exitcode=-9)
        supervisor._died(shards[0])
        await pass_on()
        supervisor._restart.assert_awaited_once_with(shards[0])  # type: ignore[attr-defined]
        assert not starting.done()
        worker_ready.set()
        await asyncio.wait_for(starting, 10)

    asyncio.run(scenario())


def test_workers_agree_on_loading_if_it_ends_between_their_forks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    start, refusals = Start(monkeypatch, workers=2), Refusals()
    refusals.supervisor = start.supervisor
    told = []

    async def fork(child: Child) -> None:
        if child.role is Role.WORKER:
            told.append(refusals.state["loading"])
            for shard in start.supervisor.shards:
                start.load(shard)

    monkeypatch.setattr(start.supervisor, "_fork", fork)
    asyncio.run(start.supervisor.start())
    assert told == [True, True]
    assert not refusals.state["loading"]


def test_a_long_load_lasts_until_the_workers_are_told(monkeypatch: pytest.MonkeyPatch) -> None:
    """The server counts as loading until the workers have been told to accept commands.

    Clients such as ioredis send their commands as soon as INFO says `loading:0`.
    """

    async def scenario() -> None:
        start, refusals = Start(monkeypatch), Refusals()
        refusals.supervisor = start.supervisor
        starting = asyncio.create_task(start.supervisor.start())
        await pass_on()
        await refusals.tell()
        for shard in start.supervisor.shards:
            start.load(shard)
        await starting
        assert refusals.is_starting
        await refusals.tell()
        assert not refusals.is_starting

    asyncio.run(scenario())


def test_a_load_has_no_gap_before_its_last_part(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shard ports would serve clients in such a gap, before the first AOF has been written."""

    async def scenario() -> None:
        start, has_ended = Start(monkeypatch), asyncio.Event()
        monkeypatch.setattr("router.control.supervisor.supervisor.SHORT_LOAD_SECONDS", 60)
        starting = asyncio.create_task(start.supervisor.start(end_load=has_ended.wait))
        await pass_on()
        for shard in start.supervisor.shards:
            start.load(shard)
        await pass_on()
        assert start.supervisor.is_loading
        has_ended.set()
        await asyncio.wait_for(starting, 10)
        assert not start.supervisor.is_loading
        assert not start.supervisor.had_long_load

    asyncio.run(scenario())


def test_processes_that_were_forked_while_loading_are_told_of_its_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After a failed upgrade, the last message before the new load already said "loaded"."""

    async def scenario() -> None:
        supervisor = (start := Start(monkeypatch)).supervisor
        refusals, ask = Refusals(supervisor), AsyncMock()
        monkeypatch.setattr(supervisor, "ask", ask)
        for _ in range(2):
            assert refusals.for_new_process()["loading"]
            for shard in supervisor.shards:
                start.load(shard)
            await refusals.tell()
            for shard in supervisor.shards:
                start.end(shard)
            supervisor.revive()
        assert [call.args[1]["loading"] for call in ask.await_args_list] == [False, False]

    asyncio.run(scenario())
