"""Tests when a primary pauses writes because a failover may be under way, and when it resumes."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from router.control.clients.client_pause import ClientPause
from router.control.clients.refusals import Refusals
from router.control.group.membership import stalls
from router.control.group.membership.decision import View
from router.control.group.membership.stalls import StallFence
from router.control.group.membership.standing import Standing, StandingQuery

OWN, OTHER = ("10.0.0.1", 6379), ("10.0.0.2", 6379)


class Primary:
    """A real StallFence (`fence`), attached to a fake primary that starts out healthy.

    A StallFence pauses the primary's writes while one of its processes is stalled. The fake primary
    has no child processes.
    """

    def __init__(self, *, in_group=True):
        self.pause, self.standing, self.asked = ClientPause(), Standing(), asyncio.Queue()
        self.health = SimpleNamespace(fault="", set_contested=bool, abandon_writes=bool)
        plan = SimpleNamespace(health=self.health, page=SimpleNamespace(workers=0, shards=0))
        supervisor = SimpleNamespace(plan=plan, workers=[], everyone=[], notify=lambda *_: None)
        status = SimpleNamespace(replicas=[])
        replicator = self.replicator = SimpleNamespace(
            child=1, status=status, ready=asyncio.Event()
        )
        replication = SimpleNamespace(primary=None, is_replicated=True, replicator=replicator)
        values = {
            "min-replicas-to-write": 1,
            "min-replicas-max-lag": 10,
            "shard-loss-policy": "stop",
        }
        config = SimpleNamespace(values={**values, "sentinel-group": "main" * in_group})
        ask = self.ask if in_group else None
        self.fence = StallFence(config, supervisor, replication, self.pause, bool, ask)

    async def ask(self):
        self.asked.put_nowait(None)
        return self.standing

    async def assert_fenced_until_confirmed(self):
        for _ in range(3):
            assert self.pause.is_fenced
            await self.asked.get()
        self.standing = Standing()
        await self.fence._confirming
        self.fence.check()
        assert not self.pause.is_fenced


@pytest.fixture(autouse=True)
def fast_ticks(monkeypatch):
    monkeypatch.setattr(stalls, "TICK_SECONDS", 0.001)


def test_writes_stay_paused_if_a_hung_disk_recovers_during_the_failover():
    async def scenario():
        primary = Primary()
        primary.standing = Standing(is_contested=True)
        primary.health.fault = "Shard 0 is waiting for the disk"
        primary.fence.check()
        primary.health.fault = ""
        primary.fence.check()
        await primary.assert_fenced_until_confirmed()

    asyncio.run(scenario())


@pytest.mark.parametrize(("down_in_ms", "is_abandoned"), [(3_600_000, False), (400, True)])
def test_writes_in_flight_are_abandoned_before_a_failover_can_begin(down_in_ms, is_abandoned):
    async def scenario():
        primary = Primary()
        primary.standing = Standing(down_in_ms=down_in_ms)
        primary.health.fault, primary.health.abandon_writes = "Shard 0 is down", Mock()
        primary.fence.check()
        await primary.asked.get()
        primary.fence.check()
        assert primary.health.abandon_writes.called == is_abandoned

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("threshold_ms", "busy_seconds", "also", "is_abandoned"),
    [
        (10, 0.9, "", False),
        (10, 1.1, "", True),
        (500, 0.4, "", False),
        (500, 0.6, "", True),
        (5000, 0, "", True),
        (10, 0, "fault", True),
        (10, 0, "group", True),
    ],
)
def test_a_replica_that_leaves_in_the_first_second_of_a_script_disconnects_no_writer(
    monkeypatch, threshold_ms, busy_seconds, also, is_abandoned
):
    clock = Mock(return_value=100)
    monkeypatch.setattr(stalls, "time", SimpleNamespace(monotonic=clock))
    monkeypatch.setattr(stalls.busy_scripts, "running", lambda _: ["script"])

    async def scenario():
        primary = Primary(in_group=also == "group")
        primary.fence._config.values["busy-reply-threshold"] = threshold_ms
        primary.health.abandon_writes = Mock()
        primary.replicator.ready.set()
        primary.replicator.status.replicas = ["replica"]
        for _ in range(2):
            primary.fence.check()
            clock.return_value += busy_seconds / 2
        primary.health.fault = "Shard 0 is waiting for the disk" * (also == "fault")
        primary.replicator.status.replicas = []
        primary.fence.check()
        assert primary.pause.is_fenced
        assert primary.health.abandon_writes.called == is_abandoned

    asyncio.run(scenario())


def test_writes_stay_paused_if_a_full_disk_recovers_during_the_failover(monkeypatch):
    monkeypatch.setattr(stalls, "STALL_SECONDS", 3600)

    async def scenario():
        primary, refusals = Primary(), Refusals()
        refusals.on_recovery = primary.fence.confirm_role
        running = asyncio.ensure_future(primary.fence.run())
        await asyncio.sleep(0)
        primary.standing = Standing(is_contested=True)
        await refusals.refuse_writes("rdb", b"")
        await refusals.refuse_writes("aof", b"MISCONF")
        await refusals.refuse_writes("rdb", b"MISCONF")
        await refusals.refuse_writes("aof", b"")
        assert not primary.pause.is_fenced
        await refusals.refuse_writes("rdb", b"")
        await primary.assert_fenced_until_confirmed()
        running.cancel()

    asyncio.run(scenario())


def test_a_server_without_a_replicator_resumes_at_once_after_a_disk_error():
    async def scenario():
        primary = Primary()
        primary.replicator.child = None
        running = asyncio.ensure_future(primary.fence.run())
        await asyncio.wait([running], timeout=0.01)
        await asyncio.wait([running], timeout=0.01)
        primary.fence.confirm_role()
        assert not primary.pause.is_fenced
        running.cancel()

    asyncio.run(scenario())


@pytest.mark.parametrize("in_group", [False, True])
def test_only_in_a_group_can_a_client_pause_outlast_its_timeout(in_group):
    async def scenario():
        primary = Primary(in_group=in_group)
        primary.pause.extend("write", 3600)
        primary.fence._flowed_at -= 2 * stalls.STALL_SECONDS
        primary.fence._ran_at += 3600
        primary.fence.check()
        assert primary.pause.is_fenced == in_group

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("stage", "named", "answers", "wanted"),
    [
        ("", OWN, True, Standing()),
        ("wait_promotion", OWN, True, Standing(is_contested=True)),
        ("reconf_slaves", OWN, True, Standing()),
        ("reconf_slaves", OTHER, True, Standing(is_contested=True, successor=OTHER)),
        ("reconf_slaves", OTHER, False, Standing(is_contested=True)),
    ],
)
def test_the_failover_that_promoted_a_server_does_not_contest_it(stage, named, answers, wanted):
    async def views():
        return {n: View(str(n), 1, named, stage * (n == 0), 0, {}, 0) for n in range(3)}

    async def identify(address):
        return address == OWN, {"role": "master", "master_replid2": "history"} if answers else None

    queries = SimpleNamespace(views=views, identify=identify, sentinels=range(3))
    status = SimpleNamespace(replid="history")
    replication = SimpleNamespace(replicator=SimpleNamespace(status=status))
    assert asyncio.run(StandingQuery(queries, replication).ask()) == wanted
