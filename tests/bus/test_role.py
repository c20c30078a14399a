"""In a manual failover, primary and replica report their replication offsets at once.

On each, the router passes the offset to the cluster bus without waiting for its periodic report.
"""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from cluster.bus.core.assignment import Assignment
from cluster.bus.core.state import ServerStatus
from replication.status import Status
from router.control.bus import role as role_module
from sessions.cluster.routes import NO_CLUSTER


def test_both_ends_report_their_offset_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(role_module, "POLL_SECONDS", 3600)

    async def scenario() -> None:
        replication = AsyncMock()
        reports = asyncio.Queue[ServerStatus]()
        role = role_module.NodeRole(AsyncMock(), replication)
        role.on_change = lambda: reports.put_nowait(role.status(is_awake=True))
        polling = asyncio.create_task(role.poll())

        replication.position_of = Mock()
        replication.status.return_value = Status(offset=7)
        replication.writes = Mock(final_status=AsyncMock(return_value=Status(offset=7)))
        await role.apply(Assignment(NO_CLUSTER, False, "", 0, 5000, [], False))
        paused = await reports.get()
        assert (paused.offset, paused.paused_until) == (7, 5000)

        await role.apply(Assignment(NO_CLUSTER, True, "", 0, 0, [], False))
        status = replication.status.return_value = Status(has_backlog=True)
        status.link.state, status.link.last_io = "connected", 0.0
        role.hurry(3600)
        for offset in (8, 9):
            status.offset = offset
            assert (await reports.get()).offset == offset
        polling.cancel()

    asyncio.run(asyncio.wait_for(scenario(), 60))
