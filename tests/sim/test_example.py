"""The example of "Fixing a cross-shard bug" in docs/internals/testing.md, meant to be copied.

Clients set one key on each shard to the same value while workers crash. No reader may see a mix.
"""

from itertools import count

import pytest

from router.common.paths import RequestPath
from tests.sim.sharers import Sharer, calm_world, each_seed, keys_of_all_shards, live, trouble
from tests.sim.world import Options, World, seeds
from tests.support.resp_client import parse

# Without the AOF and keyspace events, MSET commits in one phase.
OPTIONS = Options(
    clients=0, deaths=0, worker_deaths=2, span_us=20_000, logged=False, may_order_events=False
)
A, B, C = keys_of_all_shards(3)


def run(seed):
    world, values = calm_world(seed, OPTIONS), count()
    first_workers = list(world.workers)  # a replacement's counters start at 0

    def choose():
        value = next(values)
        return world.random.choice([("MSET", A, value, B, value, C, value), ("MGET", A, B, C)])

    def check(call, reply):
        world.note(f"{call} -> {reply!r}")
        if call[0] == "MGET" and len({item.value for item in parse(reply).value}) > 1:
            world.fail("MGET sees a partial MSET")

    clients = [Sharer(world, world.workers[n % 2], n, choose, check) for n in range(1, 5)]
    trouble(world, OPTIONS, clients)
    live(world, clients)
    workers = first_workers + world.workers
    assert any(worker.host.paths.counts[RequestPath.ONE_PHASE] for worker in workers)


def test_mset_is_atomic_when_a_worker_crashes():
    each_seed(80, run)


def test_a_planted_bug_is_found_and_its_seed_replays_it(monkeypatch):
    """Negative control: recovery ignores a dead worker's intent log."""
    monkeypatch.setattr(World, "adopt", lambda world, shard, sent: None)
    monkeypatch.delenv("SIM_SEED", raising=False)
    with pytest.raises(AssertionError, match=r"^seed \d+$") as found:
        each_seed(80, run)
    assert "MGET sees a partial MSET" in str(found.value.__cause__)

    seed = str(found.value).removeprefix("seed ")
    monkeypatch.setenv("SIM_SEED", seed)
    assert list(seeds(80)) == [int(seed)]
    with pytest.raises(AssertionError) as replayed:
        each_seed(80, run)
    assert str(replayed.value.__cause__) == str(found.value.__cause__)  # with the whole trace
