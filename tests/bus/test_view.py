"""Tests the slot table that the cluster bus sends to workers and shards.

The table must name the right owner for every slot.
"""

from __future__ import annotations

from itertools import pairwise
from random import Random

import msgpack
import pytest

from bench.cluster.world import ADDRESS, World
from cluster.bus.core import assignment, bitmap, membership, ownership
from cluster.bus.core.packets import PRIMARY
from cluster.bus.core.state import State
from protocol.slots import SLOTS
from sessions.cluster.routes import Routes
from sessions.cluster.view import ClusterView, NodeView, owner_code


def routes_of(state: State) -> Routes:
    sent = msgpack.packb(assignment.take(state).view._replace(ok=True).encode())
    return Routes(ClusterView.decode(msgpack.unpackb(sent)), {})


@pytest.mark.parametrize("peers", [3, 300])
def test_fragmented_slots_reach_the_server_unchanged(peers: int) -> None:
    state = World(0, 2000).add().state
    for number in range(peers):
        membership.add(state, f"{number:040}", ADDRESS, PRIMARY)
    nodes = list(state.nodes.values())
    owners = Random(0).choices(range(-1, len(nodes)), k=SLOTS)
    for slot, owner in enumerate(owners):
        if owner >= 0:
            nodes[owner].slots |= 1 << slot
    before = routes_of(state)
    assert [before.view.owner(slot) for slot in range(SLOTS)] == owners
    assert before.states() == bytes(owner == 0 for owner in owners)
    assert before.foreign() == bytes(owner != 0 for owner in owners)
    assert not any(before.reassigned_since(before.view))

    ownership.assign(state, bitmap.ALL & ~state.table.assigned | nodes[2].slots, state.myself)
    membership.remove(state, nodes[1])  # renumbers the later nodes
    reassigned = routes_of(state).reassigned_since(before.view)
    assert reassigned == bytes(owner in (1, 2) for owner in owners)


@pytest.mark.parametrize("density", [0, 0.001, 0.5, 0.999, 1])
def test_the_ranges_of_a_set_are_its_longest_runs(density: float) -> None:
    rng = Random(0)
    members = [slot for slot in range(SLOTS) if rng.random() < density]
    slots = bitmap.of(members)
    assert list(bitmap.members(slots)) == members
    assert all(last + 1 < first for (_, last), (first, _) in pairwise(bitmap.ranges(slots)))


def test_a_replica_that_changes_its_primary_loses_the_old_shard_channels() -> None:
    nodes, half = [NodeView(id, "", "", 0, 0) for id in "abc"], SLOTS // 2
    before = ClusterView(0, nodes, owner_code(1) * half + owner_code(2) * half, 1, [], [], True)
    assert not any(Routes(before, {}).reassigned_since(before))
    after = Routes(before._replace(primary=2), {})
    assert after.reassigned_since(before) == b"\1" * half + bytes(half)
