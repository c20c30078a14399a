"""Queuing, batching and pacing of slot migrations, without real shards."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest

from actors.ipc.messages import ToChild
from protocol.slots import SLOTS
from router.control.topology.retry import Again, MoveError
from router.control.topology.slot_migration import copier, mover
from router.control.topology.slot_migration.move_job import Job
from router.control.topology.slot_migration.mover import SlotMover


class Idle(SlotMover):
    """A SlotMover that queues moves but never runs them."""

    def __init__(self) -> None:
        shards = [SimpleNamespace(joined=True, leaving=False) for _ in range(2)]
        plan = SimpleNamespace(slots=[(0, SLOTS - 1, 0)])
        supervisor: Any = SimpleNamespace(shards=shards, plan=plan)
        super().__init__({"appendonly": False}, supervisor, SimpleNamespace(), SimpleNamespace())  # type: ignore[arg-type]

    async def _run(self) -> None:
        await asyncio.Event().wait()


def test_moves_that_wait_are_known_however_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mover, "JOBS_KEPT", 3)
    monkeypatch.setattr(mover, "WAITING_MAX", 5)

    async def wish() -> None:
        wishes = Idle()
        for slot in range(5):
            wishes.begin([slot], 1)
        assert [wishes.target_of(slot) for slot in range(6)] == [1] * 5 + [None]
        with pytest.raises(MoveError, match="5 moves are already queued"):
            wishes.begin([5], 1)
        for job in wishes.jobs[:4]:  # finish the first four
            job.state = "done"
            job.has_ended.set()
            wishes._waiting.popleft()
        wishes.begin([5], 1)
        assert [job.id for job in wishes.jobs] == [4, 5, 6]
        assert wishes.cancel(5)

    asyncio.run(wish())


def test_a_stall_before_a_refusal_is_reported() -> None:
    async def probe() -> Job:
        wishes = Idle()
        job = wishes.begin([1], 1)
        with patch.object(mover, "ask", lambda *_: asyncio.Event().wait()):
            task = asyncio.ensure_future(wishes._probe(job, wishes._supervisor.shards))
            await asyncio.wait([task], timeout=0.01)  # the shard never answers
            task.cancel()
            await asyncio.wait([task])
        return job

    job = asyncio.run(probe())
    assert not job.is_forced
    assert job.longest_pause == 0
    job.immovable[1] = "too large"
    assert job.longest_pause > 0


def test_no_shard_goes_while_a_slot_is_open(monkeypatch: pytest.MonkeyPatch) -> None:
    """No shard is removed while a slot is being migrated manually.

    Otherwise, a migration that began just before the removal could have keys on the removed shard.
    """
    wishes = Idle()
    wishes.ownership.is_open = lambda slot: slot == 5
    nothing = AsyncMock()
    monkeypatch.setattr(wishes.ownership, "_change", lambda attempt: attempt())  # no retries
    with pytest.raises(Again, match="migrated manually"):
        asyncio.run(wishes.ownership.resize(1, nothing, nothing))
    nothing.assert_not_called()


@pytest.mark.parametrize(("used", "empty"), [(10 << 20, [799]), (1 << 30, [512, 287])])
def test_others_may_save_while_slots_are_copied_slowly(
    monkeypatch: pytest.MonkeyPatch, used: int, empty: list[int]
) -> None:
    """A rate-limited migration uses small batches of slots, so that saves can run between them.

    Regression: a save had to wait for a batch of hundreds of slots, which took an hour to copy.
    """
    counts = [0] * 100 + [50] * 100 + [10_000] + [0] * (SLOTS - 201)  # the rest is empty
    a_key = used // sum(counts)

    async def batches(rate: int) -> list[int]:
        wishes = Idle()
        wishes._supervisor.plan.page = SimpleNamespace(shard=lambda *_: used)  # type: ignore
        monkeypatch.setattr(wishes, "_counts", AsyncMock(return_value=[counts]))
        job = wishes.begin(range(1000), 1, bytes_per_second=rate)
        found = []
        while job.slots:
            found.append(await wishes._batch(job, 0, job.slots))
            del job.slots[: found[-1]]
        return found

    seconds = mover.PACED_SECONDS
    assert asyncio.run(batches(int(2525 * a_key / seconds))) == [150, 50, 1, *empty]
    assert sum(asyncio.run(batches(1))) == 1000
    assert len(asyncio.run(batches(0))) <= 2


class Copying(Idle):
    """A SlotMover that copies from a fake shard, 1000 bytes per read, for `last` reads in all."""

    def __init__(self, last: int) -> None:
        super().__init__()
        self.last = last
        self.reads = 0

    async def _ask(self, shard: Any, message: ToChild) -> Any:
        if message["op"] == "slots-put":
            return True
        self.reads += 1
        done = self.reads == self.last
        found = {"bytes": 1000, "keys": 1, "left": 0, "busy": False, "place": 0, "cut": False}
        return {
            **found,
            "void": False,
            "sealed": False,
            "hurries": False,
            "listed": done,
            "done": done,
        }

    async def copy(self, job: Job) -> int:
        shard: Any = None
        with patch.object(copier, "ask", self._ask):
            return await self._copier.copy(job, shard, shard, 10)


def test_copying_is_as_slow_as_it_is_to_be() -> None:
    async def copy() -> None:
        wishes, clock = Copying(4), asyncio.get_running_loop().time
        job = wishes.begin([1], 1, bytes_per_second=20_000)
        job.state = "moving"
        began = clock()
        await wishes.copy(job)
        assert clock() - began >= 0.15

    asyncio.run(copy())


def test_what_is_left_is_known_at_once_however_slowly_it_is_copied() -> None:
    """A rate-limited slot migration sleeps before it copies more keys, not after the last ones.

    Keys that changed during a final sleep would have to be copied while clients are paused.
    """

    async def copy() -> None:
        wishes = Copying(1)
        job = wishes.begin([1], 1, bytes_per_second=1)
        job.state = "moving"
        async with asyncio.timeout(30):
            await wishes.copy(job)
        again = asyncio.create_task(wishes.copy(job))
        for _ in range(10):
            await asyncio.sleep(0)
        assert wishes.reads == 1, "it has to rest first"
        wishes.cancel(job.id)
        await again

    asyncio.run(copy())


def test_a_copy_stops_when_the_disk_runs_short() -> None:
    job = Job(1, [0], 1, 1, "moving", shortage="the disk space ran out")
    with pytest.raises(MoveError, match="disk space"):
        asyncio.run(Copying(4).copy(job))


def test_discarded_copies_do_not_count_as_moved_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    wishes, job = Copying(4), Job(1, [0], 1, 1, "moving", keys=7)
    for index, shard in enumerate(wishes._supervisor.shards):
        vars(shard).update(index=index, epoch=0, link=None)
    wishes.ownership.map_is_kept = True
    monkeypatch.setattr(mover, "ask", AsyncMock(return_value=0))
    monkeypatch.setattr(copier, "ask", wishes._ask)
    monkeypatch.setattr(wishes._cutover, "flip", AsyncMock(side_effect=MoveError))
    with pytest.raises(MoveError):
        asyncio.run(wishes._try(job, 0, [0]))
    assert (wishes.reads, job.keys) == (4, 7)


@pytest.mark.parametrize("load", ["everywhere", "one slot"])
def test_batches_shrink_until_the_copy_outpaces_the_writes_and_then_grow(load):
    moves, owners, batches = Idle(), [0] * SLOTS, []
    moves._config["databases"] = 16
    moves.ownership = SimpleNamespace(owners=owners)
    moves._batch = AsyncMock(return_value=SLOTS)

    async def move_batch(job, source, slots):
        batches.append(slots)
        if len(slots) > (300 if load == "everywhere" else 1 if 700 in slots else SLOTS):
            raise copier.Outrun
        owners[slots[0] : slots[-1] + 1] = [1] * len(slots)

    moves._move_batch = move_batch
    job = Job(1, list(range(8192)), 1, 8192, "moving")
    job.is_admitted = True
    asyncio.run(moves._move(job))
    assert (job.state, sum(owners)) == ("done", 8192)
    assert len(batches) < 80
