"""How long a slot migration keeps retrying to copy a key that is always locked."""

import asyncio
from types import SimpleNamespace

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
        locked = {"void": False, "bytes": 0, "listed": True, "left": size, "commands": 0}
        return {**locked, "hurries": False, "done": len(asked) == POLLS_UNTIL_FREE}

    monkeypatch.setattr(copier, "ask", ask)
    job = Job(1, [0], 1, 1, "moving")
    holds = SimpleNamespace(held=None)
    assert asyncio.run(copier.Copier(holds).copy(job, None, None, 3600)) == size
    assert len(asked) == polls
