"""Tests which maintenance operations, such as saves and slot moves, may run concurrently.

Also checks that the real operations make their scheduler requests in an order that cannot deadlock.
"""

from __future__ import annotations

import asyncio
import contextlib
from itertools import product
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from router.control.configurator import Configurator
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.snapshots.reloading import reload
from router.control.durability.snapshots.saving import Saver
from router.control.lifecycle.restarting import Job, Restarts
from router.control.lifecycle.upgrade_old import Upgrade
from router.control.maintenance.scheduler import Operation, Resource, Scheduler
from router.control.replication.sync_source import SyncSource
from router.control.replication.sync_target import SyncTarget
from router.control.shape.reshaper import Reshaper
from router.control.supervisor.child import Child, Role
from router.control.topology.key_groups.regrouping import Regrouping
from router.control.topology.resizing.resizer import Resizer
from router.control.topology.slot_migration.mover import SlotMover

EXCLUSIVE = {
    "a drained worker must not accept again": "RESTART UPGRADE SET_PRIMARY_PORT",
    "all processes must see changes in one order": "CONFIGURE",
    "key groups can only change with one shard": "REGROUP ADD_SHARD",
    "a file or replica would get keys twice or not at all": """
        SAVE SAVE_FLUSHED REWRITE BACK_UP RELOAD SEND_SYNC LOAD_SYNC CHECK_AOF
        MOVE_SLOTS COMPACT ADD_SHARD REMOVE_SHARD SWITCH_GROUPS RELOAD_SHARD""",
    "there is one slot map and one pause": "CHANGE_SLOTS PAUSE_SHARD LINK_AOF MOVE_AOF",
    "one set of files is the AOF": "MOVE_AOF COMMIT_AOF",
}
"""The operations that must not overlap, by reason. All other pairs may."""


async def until_idle():
    for _ in range(20):
        await asyncio.sleep(0)


def test_every_pair_of_operations():
    async def overlap(first, second):
        scheduler = Scheduler()
        async with scheduler.run(first):
            conflict = scheduler.conflict(second)
            other = asyncio.create_task(scheduler.begin(second))
            await asyncio.sleep(0)
            overlaps = other.done()
            assert conflict == (None if overlaps else first.status)
        await other
        assert scheduler.running == {second}
        scheduler.end(second)
        assert not any(map(scheduler.in_use, Resource))
        return overlaps

    async def scenario():
        groups = [set(names.split()) for names in EXCLUSIVE.values()]
        assert set().union(*groups) == set(Operation.__members__)
        for first, second in product(Operation, repeat=2):
            excluded = any({first.name, second.name} <= group for group in groups)
            assert await overlap(first, second) is not excluded, (first, second)

    asyncio.run(scenario())


def test_operations_start_in_the_order_of_their_requests():
    async def scenario():
        scheduler, started = Scheduler(), []

        async def run(*operations):
            for operation in operations:
                async with scheduler.run(operation):
                    started.append(operation.name)
                    await asyncio.sleep(0)

        await asyncio.gather(
            run(Operation.MOVE_SLOTS, Operation.MOVE_SLOTS),
            run(Operation.SAVE),
            run(Operation.REWRITE),
        )
        assert started == ["MOVE_SLOTS", "SAVE", "REWRITE", "MOVE_SLOTS"]

    asyncio.run(scenario())


@pytest.mark.parametrize("is_granted", [False, True])
def test_a_cancelled_request_holds_nothing(is_granted):
    async def scenario():
        scheduler = Scheduler()
        await scheduler.begin(Operation.SAVE)
        adding = asyncio.create_task(scheduler.begin(Operation.ADD_SHARD))
        rewrite = asyncio.create_task(scheduler.begin(Operation.REWRITE))
        await until_idle()
        assert scheduler.in_use(Resource.NEW_SHARDS)
        if is_granted:
            scheduler.end(Operation.SAVE)
        adding.cancel()
        await until_idle()
        assert not scheduler.in_use(Resource.NEW_SHARDS)
        assert rewrite.done() is is_granted
        assert scheduler.running == {Operation.REWRITE if is_granted else Operation.SAVE}

    asyncio.run(scenario())


def test_an_operation_cannot_end_another():
    scheduler = Scheduler()
    asyncio.run(scheduler.begin(Operation.REWRITE))
    with pytest.raises(KeyError):
        scheduler.end(Operation.SAVE)
    assert scheduler.in_use(Resource.DATASET)


class Stopped(BaseException):
    pass


class StopsAt(Scheduler):
    """A scheduler that raises Stopped when it is asked to begin the operation given as `last`.

    Its `outer` attribute then holds the operations that were running at that moment.
    """

    def __init__(self, last):
        super().__init__()
        self.last, self.outer = last, None

    async def begin(self, operation):
        if operation is self.last:
            self.outer = set(self.running)
            raise Stopped
        await super().begin(operation)


def components(scheduler, monkeypatch):
    """Build the real objects that use `scheduler`, such as the Saver and the SlotMover.

    The processes and files behind them are mocks that accept every request.
    """
    config, shard = MagicMock(), Child(Role.SHARD, 0, ready=True, link=AsyncMock())
    config.__getitem__.side_effect = lambda name: {"dir": "/nowhere"}.get(name, False)
    supervisor = AsyncMock(shards=[shard], client_holders=[], is_loading=False, plan=Mock())
    supervisor.plan.slots, supervisor.plan.shards, supervisor.plan.snapshots = (
        [(0, 16383, 0)],
        1,
        {},
    )
    first = config, supervisor, scheduler
    saver = Saver(*first, Mock(), Mock())
    rewriter = Rewriter(*first, saver, Mock(), MagicMock())
    moves = SlotMover(*first, Mock())
    moves.ownership.map_is_kept = True
    monkeypatch.setattr(moves.limits, "fit", AsyncMock(return_value=(1, Mock(total=0))))
    monkeypatch.setattr(moves, "_copier", AsyncMock())
    for module in ("mover", "cutover"):
        name = f"router.control.topology.slot_migration.{module}.ask"
        monkeypatch.setattr(name, AsyncMock(return_value=0))
    shard.link.notify = Mock()
    restarts = Restarts(*first, saver, rewriter, moves, None)
    fields = dict.fromkeys(Configurator.__dataclass_fields__, Mock(wanted=1))
    return SimpleNamespace(
        shard=shard,
        saver=saver,
        rewriter=rewriter,
        moves=moves,
        restarts=restarts,
        resizer=Resizer(*first, saver, rewriter, Mock(), moves, AsyncMock(), AsyncMock()),
        regrouping=Regrouping(*first, Mock(), asyncio.Event()),
        source=SyncSource(*first, saver, Mock()),
        target=SyncTarget(*first, saver, rewriter, Mock(), Mock(), Mock()),
        upgrade=Upgrade(*first, saver, rewriter, *[Mock()] * 9),
        reshaper=Reshaper(*first, *[Mock()] * 4),
        configurator=Configurator(**{**fields, "scheduler": scheduler}),
        reload=lambda: reload(saver, supervisor, scheduler, save=True, flush=True, replace=False),
    )


def rewrite_without_base(server):
    server.rewriter.has_base = False
    server.rewriter._manifests = Mock()
    return server.rewriter.start()


def upgrade_without_aof(server):
    server.rewriter.is_whole.clear()
    return server.upgrade._run(0)


def add_shard_with_aof(server):
    server.resizer._config = {"appendonly": True}
    return server.resizer._add()


def move(server):
    job = Mock(state="moving", is_optional=False, is_automatic=False, target=0, bytes=0)
    return server.moves._move_batch(job, 0, [0])


CALLS = [  # each call, with the operations that it nests, outermost first
    ("SAVE", lambda server: server.saver.save()),
    ("SAVE", lambda server: server.saver.save_in_background()),
    ("SAVE_FLUSHED", lambda server: server.saver._save_empty(1)),
    ("RELOAD", lambda server: server.reload()),
    ("RELOAD", lambda server: server.rewriter.reload()),
    ("REWRITE COMMIT_AOF", rewrite_without_base),
    ("BACK_UP LINK_AOF", lambda server: server.rewriter.back_up()),
    ("SEND_SYNC", lambda server: server.source._snapshot({})),
    ("LOAD_SYNC", lambda server: server.target._take_turn()),
    ("MOVE_SLOTS CHANGE_SLOTS", move),
    ("CHANGE_SLOTS", lambda server: server.moves.ownership.assign([0], 0, AsyncMock())),
    ("CHANGE_SLOTS", lambda server: server.moves.ownership.keep_map()),
    ("ADD_SHARD CHANGE_SLOTS", lambda server: server.resizer._add()),
    ("ADD_SHARD MOVE_AOF", add_shard_with_aof),
    ("REMOVE_SHARD CHANGE_SLOTS", lambda server: server.resizer._remove()),
    ("REGROUP SWITCH_GROUPS", lambda server: server.regrouping._run(Mock(), None)),
    (
        "RESTART RELOAD_SHARD PAUSE_SHARD",
        lambda server: server.restarts._run(Job(1, [server.shard], 0)),
    ),
    ("UPGRADE CHECK_AOF", upgrade_without_aof),
    ("CONFIGURE", lambda server: server.configurator.change([])),
    ("CONFIGURE", lambda server: server.configurator.reload_certificates()),
    ("CONFIGURE", lambda server: server.configurator.remove_shard(1, False)),
    ("CONFIGURE", lambda server: server.reshaper._resize(2, "")),
]


@pytest.mark.parametrize(("names", "call"), CALLS, ids=[names for names, _ in CALLS])
def test_real_operations_ask_in_an_order_that_cannot_deadlock(monkeypatch, names, call):
    *outer, last = nested = [Operation[name] for name in names.split()]
    scheduler = StopsAt(last)

    async def scenario():
        with contextlib.suppress(Stopped):
            await call(components(scheduler, monkeypatch))

    asyncio.run(scenario())
    assert scheduler.outer == set(outer)
    assert not scheduler.running, "a failed step ends the operations around it"
    ranks = [resource.value for operation in nested for resource in operation.needs]
    assert ranks == sorted(set(ranks))
