"""Migrating and importing slots. tests/integration/test_open_slots.py uses real processes."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from cluster.nodes import NodesFile
from cluster.slot_map import Slots, owners_of
from protocol.errors import CommandError
from router.control.topology.shard_ports.open_slots import OpenSlots
from router.control.topology.shard_ports.slot_assignment import SlotAssignment

PORTS = [(7001, 17001), (7002, 17002)]
BEFORE: Slots = [(0, 8191, 0), (8192, 16383, 1)]
AFTER: Slots = [(0, 4, 0), (5, 5, 1), (6, 8191, 0), (8192, 16383, 1)]
GIVES, COMES = (0, 5, 1, 1), (1, 5, 0, 0)
STILL_OPEN = (1, 9000, 0, 1)


def test_a_slot_that_has_its_new_owner_is_not_open_after_a_crash(tmp_path: Path) -> None:
    """After a crash, a slot that had already changed owner is no longer marked as migrating.

    A stale mark would keep the server from ever starting with a different shard count.
    """
    path = str(tmp_path / "nodes.conf")
    file = NodesFile(path)
    file.open(PORTS, BEFORE)
    # The server was killed after it saved the slots' new owners, but before it updated nodes.conf.
    file.save(BEFORE, [GIVES, COMES, STILL_OPEN], {7: 0})
    file.close()

    file = NodesFile(path)
    file.open(PORTS, AFTER)
    supervisor: Any = Mock(plan=Mock(slots=AFTER))
    open_slots = OpenSlots(supervisor, Mock(owners=owners_of(AFTER)))
    SlotAssignment(supervisor, open_slots).keep_in(file)
    file.close()
    assert open_slots.state == [[*STILL_OPEN]]
    assert not open_slots.is_open(5)

    file = NodesFile(path)
    file.open(PORTS, AFTER)
    assert list(file.open_slots) == [STILL_OPEN]
    assert file.dropped == {7: 0}
    file.close()


def test_a_worker_that_is_stuck_is_not_asked() -> None:
    asked: list[int] = []

    async def ask(processes: list[Any], message: Any) -> list[str]:
        asked.extend(process.index for process in processes)
        return ["done"]

    workers = [
        SimpleNamespace(index=index, ready=ready, is_stuck=is_stuck)
        for index, (ready, is_stuck) in enumerate([(False, False), (True, True), (True, False)])
    ]
    supervisor: Any = SimpleNamespace(workers=workers, coordinators=workers, ask=ask)
    moves: Any = SimpleNamespace(ownership=SimpleNamespace())
    assert asyncio.run(OpenSlots(supervisor, moves).move_keys({})) == "done"
    assert asked == [2]


def test_no_slot_is_opened_while_a_shard_is_to_go() -> None:
    """No manual slot migration may begin while a shard is being removed.

    Regression: the keys of the migrating slot were lost with the removed shard.
    """
    shards = [SimpleNamespace(index=index, leaving=index == 1) for index in range(3)]
    moves: Any = SimpleNamespace(
        owners=owners_of(BEFORE), target_of=lambda slot: None, ownership=SimpleNamespace()
    )
    open_slots = OpenSlots(SimpleNamespace(shards=shards), moves)  # type: ignore[arg-type]
    with pytest.raises(CommandError, match="Shard 1 is being removed"):
        asyncio.run(open_slots.open(0, 5, 2, gives=True))
    with pytest.raises(CommandError, match="Shard 1 is being removed"):
        asyncio.run(open_slots.assign(5, 1))
    assert not open_slots.is_open(5)


@pytest.mark.parametrize("ending", ["close", "assign"])
def test_shards_know_that_a_slot_closes_before_its_keys_go_back(ending: str) -> None:
    told: list[tuple[str, int]] = []

    async def ask(processes: list[Any], message: Any) -> list[Any]:
        told.append((message["op"], message.get("closing", -1)))
        return [0 if message["op"] == "slots-size" else True for _ in processes]

    async def while_paused(slots: list[int], action: Any) -> None:
        await action()

    shards = [SimpleNamespace(index=index, leaving=False) for index in range(2)]
    workers = [SimpleNamespace(ready=True, is_stuck=False)]
    supervisor: Any = SimpleNamespace(shards=shards, workers=workers, coordinators=workers, ask=ask)
    moves: Any = SimpleNamespace(
        owners=owners_of(BEFORE),
        target_of=lambda slot: None,
        ownership=SimpleNamespace(while_paused=while_paused, sync_logs=AsyncMock()),
    )

    async def scenario() -> None:
        open_slots = OpenSlots(supervisor, moves)
        await open_slots.open(1, 5, 0, gives=False)
        await open_slots.open(0, 5, 1, gives=True)
        told.clear()
        await (open_slots.close(0, 5) if ending == "close" else open_slots.assign(5, 0))

    asyncio.run(scenario())
    operations = [operation for operation, _ in told]
    assert told.index(("open-slots", 5)) < operations.index("gather-slot")
    assert told[-1] == ("open-slots", -1)
