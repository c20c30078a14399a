"""Tests that a cluster node uses all of its shards, whichever range of slots it owns."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from cluster.balance import make_plan
from cluster.slot_map import first_slots, owners_of
from protocol.slots import SLOTS
from router.config import Config
from router.control.bus.striping import stripe_new_node
from router.control.durability.aof.location import AofLocation


def initial_owners(directory: Path, shards: int) -> list[int]:
    values = {"cluster-enabled": True, "cluster-member": "server", "shards": shards}
    config = Config(values={**values, "dir": str(directory)})
    stripe_new_node(config, AofLocation(config))
    return owners_of(first_slots(directory, shards))


def assert_spread(owners: list[int], shards: int) -> None:
    for first in range(0, SLOTS, 4096):
        counts = Counter(owners[first : first + 4096])
        assert len(counts) == shards
        assert max(counts.values()) < 1.2 * 4096 / shards


@pytest.mark.parametrize(("before", "after"), [(1, 2), (2, 3), (4, 8), (8, 5)])
def test_every_range_uses_all_shards(tmp_path: Path, before: int, after: int) -> None:
    owners = initial_owners(tmp_path, before)
    assert_spread(owners, before)
    weights = [float(shard < after) for shard in range(max(before, after))]
    for slots, _, target in make_plan(owners, [1.0] * SLOTS, weights, striped=True).moves:
        for slot in slots:
            owners[slot] = target
    assert_spread(owners, after)


@pytest.mark.parametrize("name", ["shard-0/appendonlydir/a.manifest", "appendonly.aof"])
def test_an_existing_aof_keeps_its_slot_map(tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / name).touch()
    assert initial_owners(tmp_path, 2) == [0] * 8192 + [1] * 8192
