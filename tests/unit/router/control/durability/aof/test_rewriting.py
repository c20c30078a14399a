"""AOF rewrites and backups. tests/integration/test_appendonly.py covers the rest."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from actors.ipc.control import ControlClosed
from actors.ipc.rounds import Rounds
from persistence.aof import log_layout
from persistence.aof.manifest import Manifest, path_of, write
from persistence.files.slot_files import read_slot_map
from protocol.errors import CommandError
from router.control.admin import Call
from router.control.clients.refusals import Refusals
from router.control.commands.shardis import shardis_backup
from router.control.durability.aof.location import AofLocation
from router.control.durability.aof.recovery import Recovery
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.barrier import Barrier
from router.control.durability.errors import SaveError
from router.control.durability.snapshots.saving import Saver
from router.control.maintenance.scheduler import Operation, Resource, Scheduler
from router.control.supervisor.child import Child, Role


def make_directory(path: object) -> None:
    Path(str(path)).mkdir(parents=True)


async def begin_generation(rewriter: Rewriter) -> None:
    await (await rewriter.prepare_generation())()


def test_slots_keep_their_owners_while_the_logs_are_backed_up(tmp_path: Path) -> None:
    """No slot moves to another shard while the AOFs are being backed up.

    Otherwise the backup could assign the slot to a shard whose AOF lacks the slot's keys.
    """

    async def scenario() -> None:
        begun, linked = asyncio.Event(), asyncio.Event()

        async def ask_all(message: dict[str, object], **_: bool) -> None:
            if message["op"] == "link-log":
                make_directory(message["target"])
                begun.set()
                await linked.wait()

        scheduler = Scheduler()
        saver = Mock(barrier=Mock(ask_all=ask_all, ask_while_paused=AsyncMock()))
        supervisor = Mock(shards=[Mock()])
        supervisor.plan.slots = [(0, 16383, 0)]
        config = {"appendonly": True, "dir": str(tmp_path)}
        place = AofLocation(config)  # type: ignore[arg-type]
        rewriter = Rewriter(config, supervisor, scheduler, saver, Mock(), place)  # type: ignore[arg-type]
        async with scheduler.run(Operation.CHANGE_SLOTS):
            backup = asyncio.create_task(rewriter.back_up())
            await asyncio.sleep(0)
            saver.barrier.ask_while_paused.assert_not_called()
        await begun.wait()
        assert scheduler.in_use(Resource.SLOT_MAP)
        linked.set()
        await backup
        assert not scheduler.in_use(Resource.SLOT_MAP)

    asyncio.run(scenario())


class Shards:
    """An AOF rewriter with two fake shards, which can be set to fail at a chosen request."""

    def __init__(self, directory: Path = Path("/nowhere")) -> None:
        self.shards = [Child(Role.SHARD, index, ready=True) for index in range(2)]
        self.told: list[tuple[int, str]] = []  # (shard, op) of each request received
        # The op at which shard 1 dies, and the op at which the AOF is switched off.
        self.dies_at = self.switched_at = ""
        self.is_back = False  # whether shard 1 restarts immediately after dying
        for shard in self.shards:
            shard.link = Mock(start_request=lambda message, shard=shard: self.ask(shard, message))
        supervisor = Mock(shards=self.shards, workers=[], coordinators=[], ask=AsyncMock())
        supervisor.joined_shards = self.shards
        supervisor.plan.shards = 2
        supervisor.plan.slots = [(0, 99, 0), (100, 16383, 1)]
        supervisor.plan.rounds = Rounds()
        config: Any = {
            "appendonly": True,
            "dir": str(directory),
            "dbfilename": "dump.rdb",
            "appenddirname": "appendonlydir",
            "appendfilename": "appendonly.aof",
        }
        self.config = config
        self.recovery = Recovery(2)
        self.scheduler = Scheduler()
        self.saver = Saver(config, supervisor, self.scheduler, Refusals(), Barrier(supervisor))
        place = AofLocation(config)
        self.rewriter = Rewriter(
            config, supervisor, self.scheduler, self.saver, self.recovery, place
        )

    async def ask(self, shard: Child, message: dict[str, Any]) -> Any:
        self.told.append((shard.index, message["op"]))
        if message["op"] == self.switched_at:
            self.rewriter.switched(False)
        if (shard.index, message["op"]) == (1, self.dies_at):
            self.dies_at = ""
            shard.epoch += 1
            if not self.is_back:
                raise ControlClosed
        if message["op"] == "settle-log":
            return [7, 10 + shard.index]
        return {"error": "", "copied": 0}


# The shard dies at the request `at`, and restarts immediately if `is_back`.
@pytest.mark.parametrize("at", ["rewrite-prepare", "hold", "settle-log"])
@pytest.mark.parametrize("is_back", [False, True])
def test_a_cut_in_which_a_shard_dies_begins_no_era(at: str, is_back: bool) -> None:
    """If a shard dies while an AOF rewrite is starting, no shard switches to new AOF files.

    Otherwise the shards' AOFs would disagree. The next startup could then drop parts of cross-shard
    transactions, or apply the writes in an old incr file twice.
    """
    shards = Shards()
    shards.dies_at, shards.is_back = at, is_back
    with pytest.raises(SaveError):
        asyncio.run(begin_generation(shards.rewriter))
    assert shards.recovery.generation is None
    assert not [told for told in shards.told if told[1] == "rewrite-cut"]


def test_a_log_that_is_switched_off_before_the_cut_has_none() -> None:
    """An AOF rewrite fails if the AOF is switched off just before the shards open new files.

    Regression: the shards kept appending to AOF files that were no longer wanted.
    """
    shards = Shards()
    shards.switched_at = "hold"
    with pytest.raises(SaveError):
        asyncio.run(shards.rewriter.start())
    assert not [told for told in shards.told if told[1] == "rewrite-cut"]


def test_a_scheduled_rewrite_runs_between_back_to_back_saves(monkeypatch) -> None:
    monkeypatch.setattr("router.control.durability.aof.rewriting.LOOK_SECONDS", 0)
    shards = Shards()
    shards.rewriter.scheduled = True

    async def scenario() -> None:
        upkeep = asyncio.create_task(shards.rewriter.run())
        for _ in range(2):
            async with shards.scheduler.run(Operation.SAVE):
                shards.saver.started = 1.0
                for _ in range(10):
                    await asyncio.sleep(0)
                shards.saver.started = None
        upkeep.cancel()

    asyncio.run(scenario())
    assert (0, "rewrite-commit") in shards.told


def test_a_cut_begins_an_era() -> None:
    shards = Shards()
    asyncio.run(begin_generation(shards.rewriter))
    assert shards.recovery.generation.checkpoint == ((7, 10), (7, 11))
    assert [told for told in shards.told if told[1] == "rewrite-cut"] == [
        (0, "rewrite-cut"),
        (1, "rewrite-cut"),
    ]


async def rewrite(shards: Shards) -> None:
    """Start an AOF rewrite and wait for it to end."""
    await shards.rewriter.start()
    async with shards.scheduler.run(Operation.SAVE):
        pass


@pytest.mark.parametrize("fails_at", ["saved", "rewrite-finish", "rewrite-commit"])
def test_a_rewrite_that_fails_in_one_shard_leaves_no_base_in_others(fails_at: str) -> None:
    """If an AOF rewrite fails in one shard, the other shards delete their new base files.

    Otherwise those files could keep the disk full, so that every retry fails.
    """
    shards = Shards()
    shards.dies_at = fails_at
    asyncio.run(rewrite(shards))
    assert shards.rewriter.failed
    # Once the commit has begun, the new files may be in use, so they must stay.
    told = (0, "rewrite-forget") in shards.told
    assert told == (fails_at != "rewrite-commit"), "what may count by then stays"


@pytest.mark.parametrize("is_start", [False, True])
def test_logs_in_two_directories_come_together_again(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, is_start: bool
) -> None:
    """A rewrite is scheduled if an earlier one failed while moving the AOFs to a new `dir`.

    Regression: the files stayed split, and deleting the new directory lost data.
    """

    def is_rewritten_again() -> bool:
        shards = Shards(tmp_path)
        if is_start:
            shards.rewriter.begin_serving()
        else:
            shards.dies_at = "saved"
            asyncio.run(rewrite(shards))
        return shards.rewriter.scheduled

    stray = tmp_path / "new" / "appendonly.aof.1.incr.aof"
    for index in range(2):
        log, manifest = tmp_path / f"shard-{index}" / "appendonlydir", Manifest("appendonly.aof")
        log.mkdir(parents=True)
        (log / manifest.add_increment().name).touch()
        write(log, manifest)
    assert not is_rewritten_again()
    (log / stray.name).unlink()
    (log / stray.name).symlink_to(stray)
    assert is_rewritten_again()
    assert str(stray) in caplog.text


def test_a_backup_that_fails_leaves_no_links(tmp_path: Path) -> None:
    """A backup that fails in one shard leaves nothing behind in the backups directory.

    Regression: leftover hard links kept old AOF files on disk forever.
    """
    shards = Shards(tmp_path)

    async def link(shard: Child, message: dict[str, Any]) -> None:
        if message["op"] == "link-log":
            if shard.index == 1:
                raise ControlClosed
            await asyncio.sleep(0)
            make_directory(message["target"])

    shards.ask = link  # type: ignore[method-assign]
    with pytest.raises(SaveError):
        asyncio.run(shards.rewriter.back_up())
    assert not list((tmp_path / "backups").iterdir())


@pytest.mark.parametrize("error", ["", "the last rewrite failed", "AOF is disabled"])
def test_a_backup_waits_for_the_first_rewrite(tmp_path: Path, error: str) -> None:
    async def scenario() -> None:
        shards = Shards(tmp_path)
        rewriter = shards.rewriter
        rewriter._link_logs = AsyncMock()
        rewriter.switched(True)
        async with shards.scheduler.run(Operation.SAVE):  # after the rewrite
            backup = asyncio.create_task(rewriter.back_up())
            await asyncio.sleep(0)
            assert not backup.done()
            shards.config["appendonly"] = "disabled" not in error
            rewriter.failed = "failed" in error
            if not rewriter.failed:
                rewriter.is_whole.set()
        if error:
            with pytest.raises(SaveError, match=error):
                await backup
        else:
            assert (await backup).parent == tmp_path / "backups"

    asyncio.run(scenario())


def test_a_backup_in_a_transaction_does_not_wait_for_a_rewrite(tmp_path: Path) -> None:
    async def scenario() -> None:
        shards = Shards(tmp_path)
        shards.rewriter.switched(True)
        await shardis_backup(Call({"exec": True}, [], None), shards.rewriter)

    with pytest.raises(CommandError, match="waiting for a rewrite"):
        asyncio.run(scenario())


def test_a_start_deletes_a_backup_that_was_never_copied(tmp_path: Path) -> None:
    """Startup deletes a temporary AOF backup, such as one that a killed shardctl left behind.

    Other directories in backups/, which an operator may have created, are kept.
    """
    for name in ("temp-20260101T000000-1", "monday"):
        make_directory(tmp_path / "backups" / name / "appendonlydir")
    Shards(tmp_path).rewriter.settle()
    assert [path.name for path in (tmp_path / "backups").iterdir()] == ["monday"]


def loads_log(directory: Path) -> bool:
    """Return whether a server started with `appendonly yes` would load the AOF."""
    config: Any = {
        "appendonly": True,
        "dir": str(directory),
        "dbfilename": "dump.rdb",
        "rdb-merged-copy": True,
        "appendfilename": "appendonly.aof",
        "appenddirname": "appendonlydir",
    }
    place = AofLocation(config)
    place.find()
    return place.is_loaded


# `saved` is the RDB's time (None for no RDB), and the AOF's is 1500. `is_log` means the AOF wins.
@pytest.mark.parametrize(("saved", "is_log"), [(None, True), (1000, True), (2000, False)])
def test_a_log_without_a_base_yet_leaves_what_is_youngest(
    tmp_path: Path, saved: int | None, is_log: bool
) -> None:
    """After a crash while enabling the AOF, startup loads the previous AOF or the RDB.

    It picks whichever is newer. Regression: with no RDB, it started empty and deleted that AOF.
    """
    log, manifest = tmp_path / "appendonlydir", Manifest("appendonly.aof")
    log.mkdir()
    increment = log / manifest.add_increment().name
    increment.touch()
    base = b"REDIS0011\xfa\x05ctime\xc2" + (1500).to_bytes(4, "little")
    (log / manifest.new_base(is_rdb=True).name).write_bytes(base)
    write(log, manifest)
    log_layout.mark_first_rewrite(tmp_path, [path_of(log, manifest.name)])
    if saved is not None:
        dump = b"REDIS0011\xfa\x05ctime\xc2" + saved.to_bytes(4, "little")
        (tmp_path / "dump.rdb").write_bytes(dump)
    assert loads_log(tmp_path) == is_log


def test_a_log_that_has_begun_counts_also_when_it_changes_its_place(tmp_path: Path) -> None:
    """Loading a complete AOF removes the "incomplete" marker left by its first rewrite.

    Regression: the marker stayed. When a new shard count moved the AOF, it looked incomplete again.
    """
    manifest = tmp_path / "appendonlydir" / "appendonly.aof.manifest"
    manifest.parent.mkdir()
    log_layout.mark_first_rewrite(tmp_path, [manifest])
    manifest.touch()
    assert loads_log(tmp_path)
    manifest.unlink()
    assert log_layout.has_all_bases(tmp_path)


def test_logs_begin_in_all_shards_or_in_none(tmp_path: Path) -> None:
    """After a crash, either all shards switch to their new AOFs or none does.

    Regression: killing the server after only one shard had switched mixed old and new AOFs, or
    discarded both.
    """
    paths = [tmp_path / f"shard-{index}" / "appendonly.aof.manifest" for index in range(2)]
    for path in paths:
        path.parent.mkdir()
        path.write_text("old")
        log_layout.next_of(path).write_text("new")
    log_layout.mark_first_rewrite(tmp_path, paths)
    log_layout.install_first_rewrite(tmp_path)
    assert [path.read_text() for path in paths] == ["old", "old"]
    log_layout.commit_first_rewrite(tmp_path)
    log_layout.next_of(paths[0]).rename(paths[0])  # then the server is killed
    assert loads_log(tmp_path)
    assert [path.read_text() for path in paths] == ["new", "new"]
    assert not list(tmp_path.glob("log-*"))


@pytest.mark.parametrize("renamed", [0, 1, 2])
def test_a_rewrite_with_the_aof_off_commits_atomically_with_its_slot_map(
    tmp_path: Path, renamed: int
) -> None:
    """If a crash interrupts the commit of an AOF rewrite, the next startup completes it.

    All shards must get their new files, together with the matching assignment of slots to shards.
    Regression: startup mixed old and new, which deleted keys.
    """
    paths = [
        path_of(tmp_path / f"shard-{index}" / "appendonlydir", "appendonly.aof")
        for index in range(2)
    ]
    for path in paths:
        path.parent.mkdir(parents=True)
        path.write_text("old")
        log_layout.next_of(path).write_text("new")
    (tmp_path / "shards.logged").write_text("old map")
    shards = Shards(tmp_path)
    shards.config["appendonly"] = False
    shards.dies_at = "rewrite-commit"
    asyncio.run(rewrite(shards))
    # Some shards had installed their new manifest before the crash.
    for path in paths[:renamed]:
        log_layout.next_of(path).rename(path)
    (tmp_path / "shards.slots").write_text("later map")
    assert loads_log(tmp_path)
    assert [path.read_text() for path in paths] == ["new", "new"]
    assert read_slot_map(tmp_path) == (((0, 99),), ((100, 16383),))
    assert {path.name for path in tmp_path.iterdir()} == {"shard-0", "shard-1", "shards.slots"}


def test_logs_of_another_number_of_shards_count_no_more_once_new_ones_have_begun(
    tmp_path: Path,
) -> None:
    """Starting new AOFs moves aside any that were written with a different shard count.

    Regression: a later startup with the old shard count loaded the stale AOFs.
    """
    old = tmp_path / "appendonlydir"
    paths = [tmp_path / f"shard-{index}" / "appendonlydir" / "name.manifest" for index in range(2)]
    for folder in (old, *(path.parent for path in paths)):
        folder.mkdir(parents=True)
    (old / "log").write_text("of one shard")
    log_layout.mark_first_rewrite(tmp_path, paths)
    for path in paths:
        log_layout.next_of(path).write_text("new")
    log_layout.commit_first_rewrite(tmp_path)
    log_layout.install_first_rewrite(tmp_path)
    assert [path.read_text() for path in paths] == ["new", "new"]
    assert not old.exists()
    assert (tmp_path / "before-resharding/appendonlydir/log").read_text() == "of one shard"
    log_layout.install_first_rewrite(tmp_path)  # idempotent


@pytest.mark.parametrize("load", [Operation.LOAD_SYNC, Operation.RELOAD])
def test_loading_shards_are_not_polled_for_their_aof_size(load: Operation) -> None:
    async def scenario() -> None:
        shards = Shards()
        shards.config["auto-aof-rewrite-percentage"] = 100
        ask = shards.rewriter._supervisor.ask = AsyncMock(return_value=[None])
        async with shards.scheduler.run(load):
            assert not await shards.rewriter._has_grown()
        ask.assert_not_called()
        await shards.rewriter._has_grown()
        ask.assert_called_once()

    asyncio.run(scenario())


@pytest.mark.parametrize(("percentage", "expected"), [(100, [0, 1, 1, 2]), (0, [0, 0, 0, 0])])
def test_moved_keys_are_dropped_before_a_restart_would_lack_memory(
    tmp_path, monkeypatch, percentage, expected
) -> None:
    monkeypatch.setattr(f"{Rewriter.__module__}.free_memory_bytes", lambda: 300)
    shards = Shards(tmp_path)
    shards.config["auto-aof-rewrite-percentage"] = percentage
    shards.rewriter._supervisor.plan.page.total.return_value = 1000

    async def scenario() -> None:
        for rewrites in expected:
            await shards.rewriter.count_moved(0, 100)
            async with shards.scheduler.run(Operation.MOVE_SLOTS):
                assert shards.rewriter.rewrites == rewrites

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("percentage", "failures", "used", "has_room"),
    [(100, 0, 1000, True), (0, 0, 1000, False), (100, 1, 1000, False), (0, 0, 50, True)],
)
def test_keys_stop_moving_if_no_rewrite_will_drop_them(
    tmp_path, monkeypatch, percentage, failures, used, has_room
) -> None:
    monkeypatch.setattr(f"{Rewriter.__module__}.free_memory_bytes", lambda: 300)
    shards = Shards(tmp_path)
    shards.config["auto-aof-rewrite-percentage"] = percentage
    rewriter = shards.rewriter
    rewriter.failures = failures
    rewriter._supervisor.plan.page.total.return_value = used

    async def scenario() -> None:
        await rewriter.count_moved(0, 100)
        assert rewriter.stale_after(50) <= 150
        assert (rewriter.stale_after(51) <= 150) == has_room
        await rewriter.start()
        async with shards.scheduler.run(Operation.MOVE_SLOTS):
            assert rewriter.stale_after(150) <= 150

    asyncio.run(scenario())
