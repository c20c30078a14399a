"""Save failures and scheduling. tests/integration/test_saving.py covers the rest."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from actors.ipc.control import ControlClosed
from actors.ipc.rounds import Rounds
from router.control.clients.refusals import Refusals
from router.control.durability.aof import rewriting
from router.control.durability.aof.location import AofLocation
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.barrier import Barrier
from router.control.durability.errors import NotNow, SaveError
from router.control.durability.snapshots import save_points
from router.control.durability.snapshots.reloading import reload
from router.control.durability.snapshots.saving import Saver
from router.control.maintenance.scheduler import Operation, Resource, Scheduler
from router.control.supervisor.child import Child, Role
from router.control.supervisor.supervisor import Supervisor


def timer_of(saver: Saver) -> save_points.SavePoints:
    parts = saver._config, saver._supervisor, saver._scheduler, saver._refusals
    return save_points.SavePoints(*parts, saver)


@pytest.mark.parametrize(
    ("error", "refuses"),
    [(NotNow("a command takes too long"), False), (SaveError("No space left"), True)],
    ids=["a long command", "a full disk"],
)
def test_writes_are_refused_if_the_disk_fails_not_if_a_command_is_slow(
    monkeypatch: pytest.MonkeyPatch, error: SaveError, refuses: bool
) -> None:
    config = {"save": "60 1", "stop-writes-on-bgsave-error": True}
    refusals = Refusals()
    saver = Saver(config, Mock(), Scheduler(), refusals, Mock())  # type: ignore[arg-type]
    monkeypatch.setattr(saver, "_cut", AsyncMock(side_effect=error))
    saver.scheduled = True

    with pytest.raises(SaveError):
        asyncio.run(saver.save_in_background())

    assert bool(refusals.state["writes"]) is refuses
    assert saver.failed is refuses
    assert saver.scheduled, "what could not begin is still to be done"
    assert not saver._scheduler.in_use(Resource.DATASET)


def test_a_scheduled_save_that_fails_is_tried_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """A scheduled save that fails stays scheduled, so that it is retried.

    Regression: after FLUSHALL, no unsaved changes were left to trigger a save point. The failed
    save was never retried, so stop-writes-on-bgsave-error refused writes forever.
    """
    config = {"save": "60 1", "stop-writes-on-bgsave-error": True}
    saver = Saver(config, Mock(shards=[Mock(pid=1)]), Scheduler(), Refusals(), Mock())  # type: ignore[arg-type]
    monkeypatch.setattr(saver, "_cut", AsyncMock(return_value=1))
    monkeypatch.setattr(saver, "_finish", AsyncMock(side_effect=SaveError("No space left")))
    saver.scheduled = True

    async def save() -> None:
        await saver.save_in_background()
        assert not saver.scheduled
        await saver._scheduler.wait_for(Resource.DATASET)

    asyncio.run(save())
    assert saver.failed
    assert saver.scheduled


@pytest.mark.parametrize(
    ("what", "at"),
    [
        *(("save", at) for at in ("hold", "save", "saved")),
        *(("save in background", at) for at in ("hold", "save")),
        *(("rewrite", at) for at in ("rewrite-prepare", "hold", "rewrite-cut")),
    ],
)
def test_who_gives_up_a_save_leaves_nothing_held(tmp_path: Path, what: str, at: str) -> None:
    """Cancelling a save or an AOF rewrite resumes the shards that it had paused.

    Regression: they stayed paused, so writes hung, and so did the save on SIGTERM.
    """
    told: list[str] = []

    async def scenario() -> None:
        reached = asyncio.Event()

        async def answer(message: dict[str, Any]) -> dict[str, Any]:
            told.append(message["op"])
            # Never answer the message `at`, so that the operation is cancelled at that point.
            if message["op"] == at:
                reached.set()
                await asyncio.Event().wait()
            return {"changes": 0, "slots": []}

        link = Mock(start_request=answer, notify=lambda message: told.append(message["op"]))
        supervisor = Mock(
            replicator=None,
            shards=[Child(Role.SHARD, 0, ready=True, link=link)],
            workers=[],
            coordinators=[],
        )
        supervisor.plan.rounds = Rounds()
        supervisor.plan.shards = 1
        config: Any = {
            "appendonly": True,
            "dir": str(tmp_path),
            "dbfilename": "dump.rdb",
            "appenddirname": "appendonlydir",
            "appendfilename": "appendonly.aof",
        }
        saver = Saver(config, supervisor, Scheduler(), Refusals(), Barrier(supervisor))
        rewriter = Rewriter(
            config, supervisor, saver._scheduler, saver, Mock(era=1), AofLocation(config)
        )
        begin = {
            "save": saver.save,
            "save in background": saver.save_in_background,
            "rewrite": rewriter.start,
        }
        task = asyncio.ensure_future(begin[what]())
        await reached.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert told[-1] == "release"
        assert not saver._scheduler.in_use(Resource.DATASET)
        assert not rewriter.in_background

    asyncio.run(scenario())


class OneIsDown:
    """A Saver with two fake shards, of which shard 1 is unavailable.

    Shard 1 dies when it gets the control message named `dies_at`. Without `dies_at`, shard 1 is
    still loading its data.
    """

    def __init__(self, directory: Path, dies_at: str = "") -> None:
        self.shards = [Child(Role.SHARD, index, ready=True) for index in range(2)]
        self.shards[1].ready = bool(dies_at)
        self.dies_at = dies_at
        for shard in self.shards:
            shard.link = Mock(start_request=partial(self.answer, shard))
        supervisor = Mock(
            replicator=None, shards=self.shards, workers=[], coordinators=[], ask=AsyncMock()
        )
        supervisor.plan.page.shard.return_value = 1000  # changes
        supervisor.plan.rounds = Rounds()
        supervisor.plan.shards = 1
        self.refusals = Refusals()
        config: Any = {
            "dir": str(directory),
            "dbfilename": "dump.rdb",
            "rdb-merged-copy": True,
            "save": "60 1",
            "stop-writes-on-bgsave-error": True,
        }
        self.saver = Saver(config, supervisor, Scheduler(), self.refusals, Barrier(supervisor))
        self.saver.saved_at -= 61

    async def answer(self, shard: Child, message: dict[str, Any]) -> Any:
        if (shard.index, message["op"]) == (1, self.dies_at):
            raise ControlClosed
        return {"error": "", "copied": 0, "changes": 0, "keys": 0, "slots": []}


# The shard dies on receiving the message `dies_at`. With "", it is still loading instead.
@pytest.mark.parametrize("dies_at", ["", "hold", "save", "saved"])
def test_writes_are_not_refused_since_a_shard_is_down(tmp_path: Path, dies_at: str) -> None:
    """A save that fails because a shard is down does not make the server refuse writes.

    Regression: while one shard loaded for minutes, writes to all other shards got MISCONF.
    """
    server = OneIsDown(tmp_path, dies_at)

    async def save() -> None:
        with contextlib.suppress(SaveError):
            await server.saver.save_in_background()
        await server.saver._scheduler.wait_for(Resource.DATASET)

    asyncio.run(save())
    assert server.saver.files.saved_in == (Path(), ""), "nothing was saved"
    assert not server.refusals.state["writes"]
    assert server.saver.failed == (dies_at == "saved"), "INFO says what became of one that began"


def test_a_reload_that_fails_lets_all_shards_go(tmp_path: Path) -> None:
    """Regression: after DEBUG RELOAD on a full disk, all reads and writes hung."""
    server = OneIsDown(tmp_path, dies_at="saved")
    with pytest.raises(SaveError):
        asyncio.run(reload(server.saver, Mock(), Scheduler(), save=True, flush=True, replace=False))
    for shard in server.shards:
        shard.link.notify.assert_called_with({"op": "release", "abandon": False})  # type: ignore


def test_save_points_wait_for_a_shard_that_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(save_points, "SAVE_POINT_SECONDS", 0)
    server = OneIsDown(tmp_path)
    cut = AsyncMock(side_effect=SaveError)
    monkeypatch.setattr(server.saver, "_cut", cut)

    async def scenario() -> None:
        running = asyncio.create_task(timer_of(server.saver).run())
        await pass_on()
        cut.assert_not_awaited()
        server.shards[1].ready = True
        await pass_on()
        cut.assert_awaited_once()
        running.cancel()

    asyncio.run(scenario())


async def pass_on() -> None:
    """Let the other tasks run until they block."""
    for _ in range(20):
        await asyncio.sleep(0)


class Moving:
    """A fake server that migrates batches of slots back to back.

    It has the real Saver and Rewriter, which must start snapshots and AOF rewrites between the
    batches.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(save_points, "SAVE_POINT_SECONDS", 0)
        monkeypatch.setattr(rewriting, "LOOK_SECONDS", 0)
        config: Any = {
            **{"appendonly": True, "dir": "/nowhere"},
            **{"save": "", "stop-writes-on-bgsave-error": True},
        }
        supervisor = Mock(replicator=None, shards=[Mock(pid=1)], is_loading=False)
        supervisor.plan.shards = 1
        self.saver = Saver(config, supervisor, Scheduler(), Refusals(), Barrier(supervisor))
        place = AofLocation(config)
        self.rewriter = Rewriter(
            config, supervisor, self.saver._scheduler, self.saver, Mock(), place
        )
        self.cuts = AsyncMock(return_value=1)
        monkeypatch.setattr(self.saver, "_cut", self.cuts)
        monkeypatch.setattr(self.saver, "_finish", AsyncMock())
        monkeypatch.setattr(self.rewriter, "_cut", self.cuts)
        monkeypatch.setattr(self.rewriter, "_finish", self.finish)

    async def finish(self, *_: int) -> None:
        self.saver._scheduler.end(Operation.REWRITE)

    async def move(self, batches: int) -> int:
        """Simulate the migration of `batches` batches of slots.

        Return how many saves and AOF rewrites have started so far.
        """
        for _ in range(batches):
            async with self.saver._scheduler.run(Operation.MOVE_SLOTS):
                await asyncio.sleep(0)
        return self.cuts.await_count


@pytest.mark.parametrize("what", ["saver", "rewriter"])
def test_slots_that_move_do_not_keep_all_from_being_written(
    monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    """A scheduled RDB save or AOF rewrite gets its turn during a long slot migration.

    Regression: nothing was saved until the migration ended, which can take hours.
    """

    async def scenario() -> None:
        moving = Moving(monkeypatch)
        writer = getattr(moving, what)
        writer.scheduled = True
        running = asyncio.create_task((timer_of(writer) if what == "saver" else writer).run())
        assert await moving.move(100) == 1
        running.cancel()

    asyncio.run(scenario())


@pytest.mark.parametrize("what", ["saver", "rewriter"])
def test_the_last_save_does_not_wait_for_one_that_was_due(
    monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    async def scenario() -> None:
        moving = Moving(monkeypatch)
        writer = getattr(moving, what)
        async with moving.saver._scheduler.run(Operation.MOVE_SLOTS):
            writer.scheduled = True
            running = asyncio.create_task((timer_of(writer) if what == "saver" else writer).run())
            await pass_on()  # the scheduled save or rewrite is now queued
            ending = asyncio.create_task(moving.saver.save_final(AsyncMock()))
            await asyncio.sleep(0)
        await ending
        await pass_on()
        running.cancel()
        assert [call.kwargs.get("keep") for call in moving.cuts.await_args_list] == [True]

    asyncio.run(scenario())


class Flushed:
    """A Saver with one fake shard, whose saves finish only once the test sets `written`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(save_points, "SAVE_POINT_SECONDS", 0)
        supervisor = Supervisor(Mock(shards=1, workers=1, slots=[], nodes=[]))
        (self.shard,) = supervisor.shards
        self.shard.ready = True
        self.shard.link = Mock()
        config: Any = {"save": "86400 1", "appendonly": False, "stop-writes-on-bgsave-error": True}
        self.saver = Saver(config, supervisor, Scheduler(), Refusals(), Barrier(supervisor))
        self.written = asyncio.Event()
        self.cuts = 0
        monkeypatch.setattr(self.saver, "_cut", self.cut)
        monkeypatch.setattr(self.saver, "_finish", self.finish)

    async def cut(self, **_: Any) -> int:
        self.cuts += 1
        self.saver._flushes_cut = self.saver._flushes
        return self.cuts

    async def finish(self, _: int) -> None:
        await self.written.wait()
        if self.saver.in_background and self.saver._given_up:
            raise SaveError("given up")
        self.saver._flushes_saved = self.saver._flushes_cut

    def flush(self, *, patiently: bool = False) -> asyncio.Task[None]:
        self.saver.flushed(self.shard, 1)
        return asyncio.create_task(self.saver.save_flushed(patiently=patiently))


def test_flushall_waits_for_the_empty_file(monkeypatch: pytest.MonkeyPatch) -> None:
    """FLUSHALL waits until the empty dataset has been saved.

    Two concurrent FLUSHALLs share one save. A third, sent after that save has begun, needs another.
    """

    async def scenario() -> None:
        server = Flushed(monkeypatch)
        flushes = [server.flush(), server.flush()]
        await pass_on()
        flushes.append(server.flush())
        await pass_on()
        assert not any(flush.done() for flush in flushes)
        server.written.set()
        await asyncio.gather(*flushes)
        assert server.cuts == 2

    asyncio.run(scenario())


@pytest.mark.parametrize("is_cut", [False, True])
def test_flushall_waits_if_the_timer_starts_the_save_first(
    monkeypatch: pytest.MonkeyPatch, is_cut: bool
) -> None:
    async def scenario() -> None:
        server, held = Flushed(monkeypatch), asyncio.Event()

        async def cut(**_: Any) -> int:
            number = await server.cut()
            await held.wait()
            return number

        monkeypatch.setattr(server.saver, "_cut", cut)
        if is_cut:
            held.set()
        server.saver.flushed(server.shard, 1)
        timer = asyncio.create_task(timer_of(server.saver).run())
        await pass_on()
        assert server.cuts == 1
        flush = asyncio.create_task(server.saver.save_flushed(patiently=False))
        await pass_on()
        assert not flush.done()
        held.set()
        server.written.set()
        await flush
        assert server.cuts == server.saver._flushes_saved == 1
        timer.cancel()

    asyncio.run(scenario())


@pytest.mark.parametrize("saves", [False, True], ids=["a rewrite", "a save and who waits for it"])
def test_not_all_clients_wait_for_what_others_do_after_flushall(
    monkeypatch: pytest.MonkeyPatch, saves: bool
) -> None:
    """FLUSHALL does not delay all clients' replies until a running save or AOF rewrite ends.

    That could deadlock, because the save or rewrite may itself be waiting for one of those replies.
    """

    async def scenario() -> None:
        server = Flushed(monkeypatch)
        saver = server.saver
        if saves:
            await saver.save_in_background()
        other = asyncio.create_task(saver._scheduler.begin(Operation.REWRITE))
        await pass_on()
        flush, patient = server.flush(), server.flush(patiently=True)
        server.written.set()
        await pass_on()
        assert flush.done()
        assert not patient.done()
        assert other.done()
        assert server.cuts == saves
        running = asyncio.create_task(timer_of(saver).run())
        saver._scheduler.end(Operation.REWRITE)
        await patient
        await pass_on()
        assert server.cuts == saves + 1, "the file is written as soon as it can be"
        running.cancel()

    asyncio.run(scenario())


def test_the_empty_file_is_written_though_the_worker_dies_that_asked_for_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The save that follows FLUSHALL finishes even if the worker that requested it dies.

    Regression: the router abandoned the save, but the shard kept writing it. That made the next
    save fail.
    """

    async def scenario() -> None:
        server = Flushed(monkeypatch)
        flush = server.flush(patiently=True)
        await pass_on()
        flush.cancel()
        await pass_on()
        assert flush.cancelled()
        assert server.saver._scheduler.in_use(Resource.DATASET)
        server.written.set()
        await pass_on()
        assert not server.saver._scheduler.in_use(Resource.DATASET)
        assert server.saver._flushes_saved == 1

    asyncio.run(scenario())


@pytest.mark.parametrize(("clock", "is_due"), [("time", False), ("monotonic", True)])
def test_save_points_ignore_the_wall_clock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, clock: str, is_due: bool
) -> None:
    saver = OneIsDown(tmp_path, dies_at="never").saver
    asyncio.run(saver.begin())
    monkeypatch.setattr(f"time.{clock}", lambda: 1e12)
    assert bool(timer_of(saver)._reason_to_save()) is is_due
