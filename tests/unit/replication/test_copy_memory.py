"""Tests which part of the stream moves to disk at each level of memory pressure."""

from __future__ import annotations

import asyncio
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from actors.ipc.pressure import PRESSURE, Level
from replication.history import History
from replication.primary.memory import TAIL_BYTES, CopyMemory
from replication.spill import _READS, _WRITES, SpillDisk

MB = 1 << 20
END, BACKLOG = 48, 24
MEGABYTE = Random(0).randbytes(MB)


@pytest.mark.parametrize(
    ("level", "copies", "confirmed", "spilled"),
    [
        (Level.AMPLE, {0: "stalled"}, None, 0),
        (Level.GIVE_BACK, {0: "stalled", END: "reading"}, None, END - BACKLOG),
        (Level.HOLD_BACK, {0: "stalled", END: "reading"}, None, END - TAIL_BYTES // MB),
        (Level.HOLD_BACK, {0: "reading", 30: "stalled", 35: "reading"}, None, 35),
        (Level.HOLD_BACK, {0: "stalled"}, 33 * MB, 33),
    ],
)
def test_a_brief_shortage_spills_all_that_its_level_allows(
    tmp_path, monkeypatch, level, copies, confirmed, spilled
):
    monkeypatch.setattr("actors.system.disk_space.is_in_memory", lambda _: False)
    monkeypatch.setattr("actors.system.disk_space.free_bytes", lambda _: 1 << 40)
    monkeypatch.setattr(PRESSURE, "_is_started", False)
    history = History()
    history.begin()
    for _ in range(END):
        history.append(MEGABYTE)
    replicas = SimpleNamespace(
        history=history,
        all=[
            Mock(cursor=at * MB, is_stalled=Mock(return_value=state == "stalled"))
            for at, state in copies.items()
        ],
        confirmed_offset=lambda: confirmed,
        syncs=[],
        backlog_size=BACKLOG * MB,
    )
    disk = SpillDisk({"dir": tmp_path, "appendonly": False, "save": ()}, int)
    memory = CopyMemory(replicas, SimpleNamespace(queued_bytes=0, emitted_bytes=0), disk)

    async def run():
        before, PRESSURE.state[0] = PRESSURE.state[0], level
        try:
            memory.relieve()
        finally:
            PRESSURE.state[0] = before
        while memory._spill._writing is not None:
            await _WRITES.drain()
            await asyncio.sleep(0)
        assert memory.spilled_bytes == spilled * MB
        for at in range(spilled):
            assert await memory.read_spilled(at * MB) == MEGABYTE
        memory._spill.close()
        await _READS.drain()

    asyncio.run(run())
