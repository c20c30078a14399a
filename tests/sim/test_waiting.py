"""Clients block on lists while processes crash. The workload is in queues.py."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.sim.queues import push_and_wait
from tests.sim.sharers import calm_world, each_seed
from tests.sim.world import Options

pytestmark = pytest.mark.long

CALM = Options(clients=0, deaths=0, hang_ups=0, span_us=60_000)
HANGING = replace(CALM, hang_ups=25)
NARROW = replace(
    HANGING, unread_bytes_max=200, shard_bytes_max=300, transactions_max=2, batch_bytes_kept_max=0
)
STOPPING = replace(NARROW, stops=12)
DEADLY = replace(STOPPING, worker_deaths=6)
MORTAL = replace(DEADLY, deaths=3)
ALONE = replace(HANGING, workers=1)


@pytest.mark.parametrize(
    ("options", "count"),
    [
        pytest.param(CALM, 25, id="calm"),
        pytest.param(ALONE, 25, id="alone"),
        pytest.param(HANGING, 25, id="hanging"),
        pytest.param(NARROW, 25, id="narrow"),
        pytest.param(STOPPING, 25, id="stopping"),
        pytest.param(DEADLY, 25, id="deadly"),
        pytest.param(MORTAL, 25, id="mortal"),
    ],
)
def test_each_element_goes_to_one_client(options: Options, count: int) -> None:
    each_seed(count, lambda seed: push_and_wait(calm_world(seed, options), options))
