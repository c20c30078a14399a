"""Tests how the cluster bus process passes slot changes on to the rest of its node.

It writes a simple change directly to the routing table in shared memory. Any other change goes
through the router (the node's control process), which may be slow to apply it.

The node may serve keys only while the bus keeps renewing its *lease*. When the node loses a slot,
the bus stops renewing until that change has been applied.
"""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from cluster.bus.core import machine, ownership
from cluster.bus.core.assignment import Assignment, take
from cluster.bus.runtime.assigner import Assigner
from router.control.bus.node_data import NodeData
from sessions.cluster.shared_view import SharedView
from sessions.cluster.view import ClusterView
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
    """A node that is slow to apply slot changes keeps serving, unless it has lost a slot.

    Otherwise, any resharding in the cluster would make a busy node reply CLUSTERDOWN.
    """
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

        assigner = Assigner(state, apply, SharedView())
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


class Server(SharedView):
    """A fake server that records which process applied each update of the cluster state.

    Each update appends "bus" (the cluster bus process) or "router" to the list `ways`. To stall the
    router, clear the `responsive` event.
    """

    def __init__(self) -> None:
        super().__init__()
        self.world = CheckedWorld(3, 1)
        self.member = self.world.members[0]
        self.ways: list[str] = []
        self.responsive = asyncio.Event()
        self.responsive.set()
        self.assigner = Assigner(self.member.state, self._apply, self)
        self.running = asyncio.create_task(self.assigner.run())

    async def _apply(self, assignment: Assignment) -> None:
        await self.responsive.wait()
        self.ways.append("router")
        super().publish(assignment.view)

    def publish(self, view: ClusterView) -> None:
        self.ways.append("bus")
        super().publish(view)

    def execute(self, line: str) -> None:
        """Run a CLUSTER subcommand. `{0}` is this node's ID; `{1}` and `{2}` are its peers'."""
        self.member.command(*line.format(*(member.id for member in self.world.members)).split())
        self.assigner.committed()

    async def settle(self) -> list[str]:
        self.assigner.committed()
        await self.assigner.settled(60)
        assert self.read()[1] == take(self.member.state).view
        ways, self.ways = self.ways, []
        return ways


def test_only_changes_that_may_displace_clients_go_through_the_router() -> None:
    async def scenario() -> None:
        server = Server()
        assert await server.settle() == ["router"]  # a new bus does not know the server's state
        for line, ways in [
            (f"SETSLOT {OWN} MIGRATING {{1}}", ["bus"]),
            (f"SETSLOT {OWN} STABLE", ["bus"]),
            (f"SETSLOT {OWN} NODE {{1}}", ["router"]),
            (f"SETSLOT {OWN} NODE {{2}}", ["bus"]),
            (f"SETSLOT {OWN} IMPORTING {{2}}", ["bus"]),
            (f"SETSLOT {OWN} STABLE", ["router"]),
            (f"SETSLOT {OWN} IMPORTING {{2}}", ["bus"]),
            (f"SETSLOT {OWN} NODE {{1}}", ["router"]),
            (f"SETSLOT {OWN} NODE {{0}}", ["bus"]),
            (f"SETSLOT {FOREIGN} NODE {{0}}", ["bus"]),
            ("DELSLOTS 8000", ["router"]),  # the cluster is down
        ]:
            server.execute(line)
            assert await server.settle() == ways, line
        server.running.cancel()

    asyncio.run(scenario())


def test_the_bus_publishes_nothing_while_the_router_may_be_publishing() -> None:
    async def scenario() -> None:
        server = Server()
        await server.settle()
        server.responsive.clear()
        server.execute(f"SETSLOT {OWN} NODE {{1}}")
        await asyncio.sleep(0)
        server.execute(f"SETSLOT {OWN} NODE {{0}}")  # back to the last applied view
        server.execute("SETSLOT 1 MIGRATING {1}")
        assert not server.assigner.is_settled
        server.responsive.set()
        assert await server.settle() == ["router", "router"]
        server.running.cancel()

    asyncio.run(scenario())


@pytest.mark.parametrize("action", ["IMPORTING {1}", "NODE {0}"])
def test_a_slot_comes_back_through_the_router_while_its_keys_are_deleted(action: str) -> None:
    """If a node regains a slot while deleting its old keys, the router applies the change.

    If the cluster bus applied it directly, the slot would accept writes at once. A delayed UNLINK
    of an old key could then delete a new value.
    """

    async def scenario() -> None:
        deleted = asyncio.Event()

        async def ask(children: list[Any], message: dict[str, Any]) -> list[Any]:
            if message["op"] == "slots-count":
                return [(1).to_bytes(4, "little")]
            return [await deleted.wait()]

        stub: Any = SimpleNamespace(shards=[], workers=[], ask=ask, ownership=SimpleNamespace())
        server, data = Server(), NodeData(stub, stub)
        data.shared_view = server
        server.execute(f"SETSLOT {OWN} NODE {{1}}")
        await server.settle()
        await data.delete_slots([OWN])
        server.execute(f"SETSLOT {OWN} {action}")
        assert await server.settle() == ["router"]
        deleted.set()
        await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task(), server.running})
        server.execute("SETSLOT 1 MIGRATING {1}")
        assert await server.settle() == ["bus"]
        server.running.cancel()

    asyncio.run(scenario())


def test_a_view_is_published_only_after_it_is_saved() -> None:
    async def scenario() -> None:
        server = Server()
        await server.settle()
        server.member.disk_is_full = True
        server.execute(f"SETSLOT {OWN} MIGRATING {{1}}")
        waiting = asyncio.create_task(server.assigner.settled(60))
        await asyncio.sleep(0)
        assert server.ways == []
        server.member.disk_is_full = False
        server.member.handle(machine.save)
        assert await server.settle() == ["bus"]
        await asyncio.sleep(0)
        assert waiting.done()
        server.running.cancel()

    asyncio.run(scenario())


def test_a_setslot_that_changes_nothing_writes_nothing() -> None:
    async def scenario() -> None:
        server = Server()
        server.execute("SETSLOT 1 MIGRATING {1}")
        await server.settle()
        server.member.file = ""
        for action in ("1 MIGRATING {1}", "2 STABLE", "2 NODE {0}", f"{FOREIGN} NODE {{2}}"):
            server.execute(f"SETSLOT {action}")
            assert (await server.settle(), server.member.file) == ([], ""), action
        server.execute("SETSLOT 1 MIGRATING {2}")
        assert f"[1->-{server.world.members[2].id}]" in server.member.file
        server.running.cancel()

    asyncio.run(scenario())
