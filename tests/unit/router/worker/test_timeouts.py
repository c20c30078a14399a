"""Compares the timeouts of blocked clients with a model, a dict of deadlines."""

from __future__ import annotations

import random

import pytest

from router.worker.blocking import timeouts
from tests.sim.sharers import calm_world
from tests.sim.test_batching import CALM, rest


@pytest.mark.parametrize("seed", range(3))
def test_each_timeout_fires_once_and_on_time_unless_it_is_cancelled(seed, monkeypatch):
    monkeypatch.setattr(timeouts, "STALE_MAX", 4)
    world, chance = calm_world(seed, CALM), random.Random(seed)
    loop = world.workers[0].host.loop
    pending, fired = {}, []

    def on_due(id):
        assert -1e-5 < loop.time() - pending.pop(id) < 0.001
        fired.append(id)

    table = timeouts.Timeouts(loop, on_due)

    def act(id):
        seconds = chance.choice([0.001, 0.02, 0.3, 3600])
        pending[id] = loop.time() + seconds
        table.add(id, seconds)
        if chance.random() < 0.8:
            cancelled = chance.choice(list(pending))
            del pending[cancelled]
            table.cancel(cancelled)
            assert len(table._heap) <= 2 * len(pending) + 4

    for id in range(300):
        world.clock.after(id * 700, lambda id=id: act(id))
    rest(world)
    assert fired
    assert not pending
