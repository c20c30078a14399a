"""Tests which snapshot the server loads after kill -9 during a save, a restore or a startup."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import signal
import sys
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any
from unittest import mock
from unittest.mock import Mock

import pytest

from actors.system.disk_queue import DiskQueue
from persistence.files import layout, snapshot_set
from persistence.rdb.interleaving import interleave
from router.control.durability.snapshots import copy_keeper, merge_job, restoring
from router.control.durability.snapshots.files import SnapshotFiles
from tests.support.rdb_writer import sealed

NAME = "dump.rdb"
SLOTS = (((0, 8191),), ((8192, 16383),))
THREE = (((0, 99),), ((100, 199),), ((200, 16383),))
MOVED = (((0, 99),), ((100, 16383),))
VALUES = ("backup", "old", "new")


def rdb(value: str, key: bytes = b"k") -> bytes:
    created = b"\xfa\5ctime\xc2%c\0\0\0" % (VALUES.index(value) + 1)
    return sealed(b"REDIS0011%b\xfe\0\0\1%b%c%b\xff" % (created, key, len(value), value.encode()))


def value_in(*paths: Path) -> str:
    (value,) = {one for one in VALUES for path in paths if one.encode() in path.read_bytes()}
    return value


def files_of(
    directory: Path, name: str = NAME, *, copy: bool = True, shards: int = 2
) -> SnapshotFiles:
    config: Any = {"dir": directory, "dbfilename": name, "rdb-merged-copy": copy}
    return SnapshotFiles(config, Mock(shards=[Mock()] * shards))


def write_shards(directory: Path, value: str, shards: int = 2) -> int:
    manifest = layout.read_manifest(directory)
    number = manifest.saving + 1 if manifest else 1
    for index in range(shards):
        (directory / f"shard-{index}").mkdir(exist_ok=True)
        path = directory / f"shard-{index}" / layout.unfinished(number)
        path.write_bytes(rdb(value, b"%d" % index))
    return number


def run_without_threads(coroutine):
    """If a thread is still exiting at the next fork, the child inherits ASan's allocator lock."""
    with mock.patch.object(DiskQueue, "_start", DiskQueue._work):
        return asyncio.run(coroutine)


def save(
    directory: Path, value: str, name: str = NAME, *, copy: bool = True, slots: Any = SLOTS
) -> str:
    stored = files_of(directory, name, copy=copy)
    stored.target = directory, name
    stored._commit("", write_shards(directory, value, len(slots)), slots, directory)
    return run_without_threads(stored.copy.publish(directory, name, 0))


def save_as_released(directory: Path, value: str) -> None:
    """Save a snapshot in which every key holds `value`, as an older shardis release would.

    Such a release writes one RDB file per shard, but does not update the merged dump.rdb.
    """
    before = layout.read_manifest(directory) or layout.Manifest(SLOTS)
    # Older releases keep the manifest lines that they do not recognize.
    snapshot_set.commit(directory, NAME, replace(before, saving=write_shards(directory, value)))


def start(directory: Path, name: str = NAME, *, copy: bool = True) -> str:
    if copy:
        restoring.require_copy(directory, name)
    restoring.settle_copy(directory, name)
    snapshot_set.settle(directory, name)
    snapshot_set.require_accounted(directory, name)
    stored = files_of(directory, name, copy=copy)
    stored.saved_in = directory, name
    restored = stored.is_restoring = restoring.begin_restore(directory, name)
    sources = snapshot_set.sources(directory, name, [((0, 16383),)], 0, restored=restored)
    value = value_in(*(source.path for source in sources))
    run_without_threads(stored.loaded())
    return value


def is_killed(work: Callable[[], object], step: int) -> bool:
    """Run `work` in a child that is killed just before its `step`th file system change.

    Return False if `work` finished first.
    """
    if pid := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        assert code in (0, -signal.SIGKILL)
        return bool(code)
    steps = count(1)

    def hook(event: str, arguments: tuple[Any, ...]) -> None:
        writes = event == "open" and arguments[2] & os.O_WRONLY
        if (writes or event in ("os.rename", "os.remove", "os.mkdir")) and next(steps) == step:
            os.kill(os.getpid(), signal.SIGKILL)

    try:
        sys.addaudithook(hook)
        work()
        os._exit(0)
    finally:
        os._exit(1)


@pytest.fixture(autouse=True)
def no_fsync(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)


def prepare(directory: Path, origin: str) -> Path:
    directory.mkdir()
    if origin != "saved":
        (directory / NAME).write_bytes(rdb("old" if origin == "imported" else "backup"))
    if origin == "released":
        save_as_released(directory, "old")
    elif origin != "imported":
        save(directory, "old")
    return directory


@pytest.mark.long
@pytest.mark.parametrize("copy", [True, False])
@pytest.mark.parametrize("origin", ["saved", "imported", "released"])
def test_a_killed_save_loads_the_committed_snapshot_or_a_backup(
    tmp_path: Path, origin: str, copy: bool
) -> None:
    for step in count(1):
        data = prepare(tmp_path / str(step), origin)
        start(data)
        before = layout.read_manifest(data)
        killed = is_killed(lambda data=data: save(data, "new", copy=copy), step)
        after = layout.read_manifest(data)
        committed = (after and after.saving) != (before and before.saving)
        restored = shutil.copytree(data, tmp_path / f"{step}-restored")
        assert start(data, copy=copy) == ("new" if committed else "old"), step
        assert copy or not committed or not (data / NAME).exists()
        if after is not None:
            (restored / NAME).write_bytes(rdb("backup", b"b"))
            assert start(restored, copy=copy) == "backup", step
        if not killed:
            break
    assert committed
    assert not copy or value_in(data / NAME) == "new"


@pytest.mark.long
@pytest.mark.parametrize(("origin", "winner"), [("saved", "backup"), ("released", "old")])
def test_a_killed_start_keeps_the_winner_and_the_loser(
    tmp_path: Path, origin: str, winner: str
) -> None:
    for step in count(1):
        data = prepare(tmp_path / str(step), origin)
        (data / NAME).write_bytes(rdb("backup"))
        killed = is_killed(lambda data=data: start(data), step)
        assert [start(data), start(data)] == [winner, winner], step
        (kept,) = (folder for folder in data.glob("superseded-*") if any(folder.iterdir()))
        assert {start(kept), winner} == {"old", "backup"}, step
        if not killed:
            break
    assert step > 3


@pytest.mark.long
def test_a_killed_save_of_one_shard_loads_either_snapshot(tmp_path: Path) -> None:
    for step in count(1):
        data = prepare(tmp_path / str(step), "saved")
        (data / "temp-1.rdb").write_bytes(rdb("new"))
        stored = files_of(data, shards=1)
        killed = is_killed(lambda stored=stored, data=data: stored.adopt(data / "temp-1.rdb"), step)
        assert start(data, copy=False) == ("old" if (data / "temp-1.rdb").exists() else "new")
        if not killed:
            break
    (data / NAME).write_bytes(rdb("backup"))
    os.utime(data / NAME, (1, 1))
    assert start(data) == "backup"


@pytest.mark.parametrize("replaced", [False, True])
def test_the_shards_win_after_a_released_version_has_saved(tmp_path: Path, replaced: bool) -> None:
    save(tmp_path, "old")
    if replaced:
        (tmp_path / NAME).write_bytes(rdb("backup"))
    save_as_released(tmp_path, "new")
    assert start(tmp_path) == "new"
    (tmp_path / NAME).write_bytes(rdb("backup"))
    assert start(tmp_path) == "backup"


def test_each_dbfilename_loads_its_own_data(tmp_path: Path) -> None:
    save(tmp_path, "old")
    save(tmp_path, "new", "other.rdb")
    (tmp_path / "third.rdb").write_bytes(rdb("backup"))
    for name, value in {NAME: "old", "other.rdb": "new", "third.rdb": "backup"}.items():
        assert start(shutil.copytree(tmp_path, tmp_path.with_suffix(f".{value}")), name) == value


@pytest.mark.parametrize("slots", [THREE, MOVED])
@pytest.mark.parametrize("is_restored", [True, False])
@pytest.mark.parametrize("plain", ["current", "absent", "older"])
def test_shard_files_never_load_with_the_slots_of_another_dbfilename(
    tmp_path: Path, slots: Any, is_restored: bool, plain: str
) -> None:
    save(tmp_path, "backup", slots=slots)
    if plain != "older":
        save(tmp_path, "old", copy=plain == "current", slots=slots)
    else:  # the merge never ran
        stored = files_of(tmp_path)
        stored.target = tmp_path, NAME
        stored._commit("", write_shards(tmp_path, "old", len(slots)), slots, tmp_path)
    if is_restored:
        (tmp_path / "other.rdb").write_bytes(rdb("backup"))
        assert start(tmp_path, "other.rdb") == "backup"
    save(tmp_path, "new", "other.rdb")
    if plain == "current":
        assert start(tmp_path) == "old"
        assert snapshot_set.sources(tmp_path, NAME, SLOTS, 0)[0].path == tmp_path / NAME
    else:
        for _ in range(2):
            with pytest.raises(layout.LayoutError, match="another dbfilename"):
                start(tmp_path)
        with pytest.raises(layout.LayoutError, match="another dbfilename"):
            snapshot_set.sources(tmp_path, NAME, SLOTS, 0)
    assert start(tmp_path, "other.rdb") == "new"


def test_an_earlier_dbfilename_with_the_same_slots_needs_no_copy(tmp_path: Path) -> None:
    save(tmp_path, "old", copy=False)
    for _ in range(2):
        save(tmp_path, "new", "other.rdb", copy=False)
    for name, value in [(NAME, "old"), ("other.rdb", "new")] * 2:
        assert start(tmp_path, name, copy=False) == value


def test_the_copy_replaces_a_lost_shard_file_even_if_it_is_turned_off(tmp_path: Path) -> None:
    save(tmp_path, "old")
    (tmp_path / "shard-1" / NAME).unlink()
    assert [start(tmp_path, copy=False), start(tmp_path, copy=False)] == ["old", "old"]


@pytest.mark.parametrize("fault", ["nearly full", "full", "stalled"])
def test_a_failed_merge_keeps_the_previous_copy_and_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    save(tmp_path, "old")
    with monkeypatch.context() as patch:
        if fault == "nearly full":
            patch.setattr(copy_keeper.shutil, "disk_usage", lambda path: Mock(free=70))
        elif fault == "full":
            error = OSError(errno.ENOSPC, "No space left on device")
            patch.setattr(merge_job, "interleave", Mock(side_effect=error))
        else:
            patch.setattr(merge_job, "INLINE_BYTES_MAX", 0)
            patch.setattr(merge_job, "STALL_SECONDS_MAX", 0)
            patch.setattr(merge_job, "fork_process", lambda *_: Mock(exitcode=None))
        assert ("progress" if fault == "stalled" else "space") in save(tmp_path, "new")
    assert value_in(tmp_path / NAME) == "old"
    assert not list(tmp_path.glob("temp-*"))
    keeper = files_of(tmp_path).copy

    async def retry() -> None:
        await keeper.tick(may_merge=True)
        await keeper._task

    keeper.found(tmp_path, NAME)
    asyncio.run(keeper.tick(may_merge=False))
    assert keeper.held_at is not None
    asyncio.run(retry())
    assert (value_in(tmp_path / NAME), keeper.held_at) == ("new", None)


def test_a_retry_leaves_a_file_that_an_operator_has_put_there(tmp_path: Path) -> None:
    save(tmp_path, "old", copy=False)
    keeper = files_of(tmp_path).copy
    keeper.found(tmp_path, NAME)
    asyncio.run(keeper.tick(may_merge=False))
    with (tmp_path / "shard-0" / NAME).open("rb") as source, (tmp_path / NAME).open("wb") as file:
        interleave([source], file, growing=False)
    backup = (tmp_path / NAME).read_bytes()
    asyncio.run(keeper._merge(tmp_path, NAME, is_retry=True))
    assert (tmp_path / NAME).read_bytes() == backup


def test_config_set_waits_for_a_removal_that_the_timer_has_begun(tmp_path: Path) -> None:
    save(tmp_path, "old")
    keeper = files_of(tmp_path, copy=False).copy
    keeper.found(tmp_path, NAME)

    async def scenario() -> None:
        timer = asyncio.create_task(keeper.tick(may_merge=True))
        await asyncio.sleep(0)
        await keeper.tick(may_merge=False)
        assert timer.done()
        assert not (tmp_path / NAME).exists()

    asyncio.run(scenario())
