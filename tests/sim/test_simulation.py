"""Runs a whole simulated server in one process, and checks every reply against a model.

Meanwhile, the network delays messages, shards crash and clients disconnect. A seed determines all
random choices. A failure prints its seed, and `SIM_SEED=<seed> pytest tests/sim` repeats it.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.sim.faults import (
    DeafeningNetwork,
    ForgingNetwork,
    HauntedNetwork,
    LosingNetwork,
    MisplacingNetwork,
    RepeatingNetwork,
    SwappingNetwork,
    world_with,
)
from tests.sim.network import Network
from tests.sim.world import Options, Violation, World, seeds
from tests.support.soak import scaled

pytestmark = pytest.mark.long

CALM = Options(deaths=0, hang_ups=0)
ROUGH = Options(deaths=5, hang_ups=3)
NARROW = Options(unread_bytes_max=400, clients=10)
"""Few unacknowledged replies are allowed, so shards often split replies and apply backpressure."""


@pytest.mark.parametrize(
    ("options", "count"),
    [
        pytest.param(CALM, 30, id="calm"),
        pytest.param(Options(), 80, id="usual"),
        pytest.param(ROUGH, 40, id="rough"),
        pytest.param(NARROW, 40, id="narrow"),
        pytest.param(replace(NARROW, unread_bytes_max=16, deaths=5), 30, id="narrowest"),
    ],
)
def test_every_client_gets_what_the_model_says(options: Options, count: int) -> None:
    for seed in seeds(scaled(min(count, max(3, count // 4)), count)):
        World(seed, options).run()


@pytest.mark.slow
@pytest.mark.parametrize("options", [Options(), ROUGH, Options(clients=20, commands=300)])
def test_every_client_gets_what_the_model_says_for_long(options: Options) -> None:
    for seed in range(1000, 3000):
        World(seed, options).run()


def test_the_runs_reach_what_they_are_for() -> None:
    """Random simulations really produce crashes, disconnects, LOADING errors and large values."""
    missing = {"dies", "lives again", "is disconnected", "hangs up", "-LOADING", "...", "+OK"}
    for seed in range(20):
        trace = "\n".join(World(seed, ROUGH).run().trace)
        missing = {sign for sign in missing if sign not in trace}
        if not missing:
            break
    assert not missing


def test_a_seed_decides_the_whole_run() -> None:
    first, second = (World(7, ROUGH).run() for _ in range(2))
    assert (first.lines, first.digest) == (second.lines, second.digest)
    assert World(8, ROUGH).run().digest != first.digest


def detected(network: type[Network], options: Options, count: int = 30) -> tuple[int, int]:
    """Run `count` seeds on a faulty network, and return two counts of runs.

    The first counts the runs in which a fault was injected. The second counts those of them that
    noticed the fault and failed.
    """
    planted = found = 0
    for seed in range(count):
        world = world_with(network)(seed, options)
        failed = False
        try:
            world.run()
        except AssertionError:  # a Violation, or an assertion of the server itself
            failed = True
        planted += world.network.faults > 0
        found += failed and world.network.faults > 0
        assert not failed or world.network.faults, "failed without a fault"
    return planted, found


@pytest.mark.parametrize("network", [LosingNetwork, RepeatingNetwork, MisplacingNetwork])
def test_a_faulty_network_is_noticed(network: type[Network]) -> None:
    planted, found = detected(network, CALM)
    assert planted >= 20
    assert found >= planted * 0.8


def test_a_shard_waits_for_its_replies_to_be_read() -> None:
    planted, found = detected(DeafeningNetwork, replace(NARROW, deaths=0, hang_ups=0), 15)
    assert planted == found == 15


def test_a_network_that_swaps_messages_is_noticed() -> None:
    """Negative control: the simulation's checks fail if the network reorders messages."""
    # A swap matters only if both messages use the same key, so use few keys. It also needs two
    # messages in flight, so make workers send without waiting for the previous reply.
    options = Options(deaths=0, hang_ups=0, tags=2, batch_bytes_kept_max=0)
    planted, found = detected(SwappingNetwork, options)
    assert planted >= 20
    assert found >= planted * 0.2


def test_the_epoch_keeps_old_messages_from_a_new_incarnation() -> None:
    """A restarted shard ignores messages that were meant for its previous process.

    It recognizes them by the epoch (restart number) that each message carries.
    """
    planted, found = detected(HauntedNetwork, ROUGH, 20)
    assert planted >= 10
    assert found == 0


def test_an_old_message_executed_by_a_new_incarnation_is_noticed() -> None:
    planted, found = detected(ForgingNetwork, ROUGH, 20)
    assert planted >= 10
    assert found >= planted * 0.8


def test_a_failure_names_its_seed_and_shows_the_trace() -> None:
    world = world_with(LosingNetwork)(3, CALM)
    with pytest.raises(
        Violation, match=r"(?s)seed 3, Options\(.*the trace ends:\n.*client"
    ) as caught:
        world.run()
    assert "sends" in str(caught.value)
