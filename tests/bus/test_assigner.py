"""Which unapplied changes keep the bus from renewing the server's lease."""

from __future__ import annotations

import asyncio

import pytest

from cluster.bus.core import ownership
from cluster.bus.core.assignment import Assignment
from cluster.bus.runtime.assigner import Assigner
from tests.bus.checked import CheckedWorld

OWN, FOREIGN = 0, 16383


@pytest.mark.parametrize(
    ("member", "moves", "renews"),
    [
        pytest.param(0, [(FOREIGN, 1)], True, id="between-others"),
        pytest.param(0, [(FOREIGN, 0)], True, id="gained"),
        pytest.param(0, [(OWN, 1)], False, id="lost"),
        pytest.param(3, [(OWN, 1)], False, id="lost-by-our-primary"),
        pytest.param(0, [(FOREIGN, 0), (FOREIGN, 1)], False, id="gained-in-flight-and-lost"),
    ],
)
def test_only_a_lost_slot_stops_the_lease_of_a_slow_server(
    member: int, moves: list[tuple[int, int]], renews: bool
) -> None:
    """Any resharding in the cluster used to make a busy node answer CLUSTERDOWN."""
    world = CheckedWorld(3, 1)
    state = world.members[member].state

    async def scenario() -> None:
        responsive = asyncio.Event()

        async def apply(assignment: Assignment) -> None:
            await responsive.wait()

        async def catch_up() -> None:
            responsive.set()
            assigner.committed()
            await assigner.settled(60)
            responsive.clear()
            assert assigner.current_at == state.now

        assigner = Assigner(state, apply)
        running = asyncio.create_task(assigner.run())
        await catch_up()
        for slot, owner in moves:
            world.members[member].handle(
                ownership.assign, 1 << slot, state.nodes[world.members[owner].id]
            )
            state.now = world.now = world.now + 1000
            assigner.committed()
            await asyncio.sleep(0)
        assert (assigner.current_at == state.now) == renews
        await catch_up()
        running.cancel()

    asyncio.run(scenario())
