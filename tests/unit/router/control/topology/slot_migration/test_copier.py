"""How a slot migration retries locked keys, and yields to clients."""

import asyncio
from contextlib import nullcontext
from itertools import count
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from router.control.topology.slot_migration import copier
from router.control.topology.slot_migration.move_job import Job

POLLS_UNTIL_FREE = 2 * copier.LOCKED_POLLS_MAX


@pytest.mark.parametrize(
    ("size", "polls"),
    [
        (copier.LOCKED_BYTES_MAX, copier.LOCKED_POLLS_MAX),
        (copier.LOCKED_BYTES_MAX + 1, POLLS_UNTIL_FREE),
    ],
)
def test_only_a_large_key_is_waited_for(monkeypatch, size, polls):
    asked = []

    async def ask(shard, message):
        asked.append(message)
        locked = {"void": False, "bytes": 0, "listed": True, "left": size, "busy": False}
        return {**locked, "hurries": False, "done": len(asked) == POLLS_UNTIL_FREE}

    monkeypatch.setattr(copier, "ask", ask)
    job = Job(1, [0], 1, 1, "moving")
    holds = SimpleNamespace(held=None)
    assert asyncio.run(copier.Copier(holds).copy(job, None, None, 3600)) == size
    assert len(asked) == polls


@pytest.mark.parametrize("is_automatic", [False, True])
@pytest.mark.parametrize("is_merge", [False, True])
def test_a_busy_source_gets_short_rests_except_in_an_automatic_merge(
    monkeypatch, is_automatic, is_merge
):
    steps, rests = iter(range(4)), []

    async def ask(shard, message):
        step = next(steps)
        found = {"void": False, "bytes": 0, "listed": False, "left": 0, "hurries": False}
        return {**found, "busy": step > 0, "done": step == 3}

    async def rest(seconds):
        rests.append(seconds)

    monkeypatch.setattr(copier, "ask", ask)
    monkeypatch.setattr(copier, "time", SimpleNamespace(monotonic=count().__next__))
    monkeypatch.setattr(copier.asyncio, "sleep", rest)
    job = Job(1, [0], 1, 1, "moving", is_automatic=is_automatic)
    copy = copier.Copier(SimpleNamespace(held=None)).copy
    asyncio.run(copy(job, SimpleNamespace(leaving=is_merge), None, 3600))
    longest = copier.REST_FACTOR * copier.WORK_SECONDS_MAX
    assert rests == ([] if is_automatic and is_merge else [longest] * 2)


@pytest.mark.parametrize(
    ("megabytes", "slots", "hot", "options", "is_outrun"),
    [
        ([9, 8, 7.9], 4, 4, {}, True),
        ([1, 2], 4, 4, {}, True),
        ([9, 8, 7.5, 0.2], 4, 4, {}, False),
        ([0.2], 4, 4, {}, False),
        ([9, 9], 4, 3, {}, False),
        ([9], 1, 1, {}, False),
        ([9], 4, 4, {"is_optional": True}, False),
        ([9], 4, 4, {"bytes_per_second": 1}, False),
    ],
)
def test_a_copy_gives_up_only_if_a_smaller_batch_would_catch_up(
    monkeypatch, megabytes, slots, hot, options, is_outrun
):
    left = [int(one * 2**20) for one in megabytes]
    monkeypatch.setattr(copier, "ask", AsyncMock(return_value=list(range(hot))))
    one, job = copier.Copier(None), Job(1, list(range(slots)), 1, slots, "moving", **options)
    one.copy = AsyncMock(side_effect=left)
    with pytest.raises(copier.Outrun) if is_outrun else nullcontext():
        assert asyncio.run(one.catch_up(job, None, None, job.slots, 10)) == left[-1]
    assert one.copy.await_count == len(left)
