"""Tests a backlog's spill files, with real threads and files."""

from __future__ import annotations

import asyncio
import errno
import os
import threading
from pathlib import Path
from random import Random

import pytest

from actors.ipc.pressure import PRESSURE
from actors.system import disk_space
from actors.system.process_stats import resident_bytes
from replication import spill as module
from replication.backlog import SHARED_BYTES_MIN, Backlog
from replication.spill import FREE_BYTES_MIN, Spill, SpillDisk

MB = 1 << 20
DATA_BYTES = 500 * MB
NOISE = Random(0).randbytes(SHARED_BYTES_MIN + MB)


class Rig:
    def __init__(self, directory: Path, **settings: object) -> None:
        self.directory = directory
        self.backlog, self.model = Backlog(0), bytearray()
        self.disk = SpillDisk(
            {"dir": directory, "appendonly": False, "save": (), **settings}, lambda: DATA_BYTES
        )
        self.changed = asyncio.Event()
        self.spill = Spill(self.backlog, self.disk, self.changed.set)

    def append(self, data: bytes) -> None:
        self.backlog.append(data)
        self.model += data

    async def write(self) -> bool:
        """Append and spill some bytes, and return whether they left the memory."""
        self.append(NOISE[: 2 * MB])
        self.changed.clear()
        self.spill.write_until(self.backlog.end)
        await self.changed.wait()
        return self.backlog.end - self.backlog.memory_start < MB

    async def verify(self, offset: int) -> int:
        if offset < self.backlog.memory_start:
            data = await self.spill.read(offset)
        else:
            data = self.backlog.read(offset, MB)
        assert data or offset == self.backlog.end
        assert data == self.model[offset : offset + len(data)]
        return offset + len(data)

    async def verify_all(self) -> None:
        offset = self.backlog.start
        while offset < self.backlog.end:
            offset = await self.verify(offset)

    async def open_files(self) -> int:
        await module._WRITES.drain()
        await module._READS.drain()
        return files_in(self.directory)


def files_in(directory: Path) -> int:
    return sum(one.resolve().is_relative_to(directory) for one in Path("/proc/self/fd").iterdir())


@pytest.fixture(autouse=True)
def ample_disk(monkeypatch, tmp_path_factory):
    """The tests' directory may be on a tmpfs or a small disk."""
    monkeypatch.setattr(disk_space, "MOUNTS", tmp_path_factory.mktemp("proc") / "mountinfo")
    monkeypatch.setattr(disk_space, "free_bytes", lambda _: 1 << 40)


@pytest.mark.parametrize("seed", range(3))
def test_it_agrees_with_a_plain_string(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(module, "FILE_BYTES", 3 * MB)

    async def scenario():
        rig, rng, from_files = Rig(tmp_path), Random(seed), 0
        backlog = rig.backlog
        for _ in range(100):
            length = rng.choice(
                [100, 70_000, 600_000, 600_000, SHARED_BYTES_MIN * (rng.random() < 0.3)]
            )
            rig.append(NOISE[rng.randrange(MB) :][:length])
            rig.spill.write_until(rng.randint(backlog.memory_start, backlog.end))
            if rng.random() < 0.1:  # also while a write is in flight
                backlog.trim(rng.choice([backlog.end, rng.randint(backlog.start, backlog.end)]))
                rig.spill.trim()
            if rng.random() < 0.3:
                await module._WRITES.drain()
            backlog.check()
            offset = rng.randint(backlog.start, backlog.end)
            from_files += offset < backlog.memory_start
            await rig.verify(offset)
        assert from_files
        await rig.verify_all()
        assert not list(tmp_path.iterdir())
        await module._WRITES.drain()
        await asyncio.sleep(0)  # the last write can be done before its callback has run
        backlog.trim(backlog.end)
        rig.spill.trim()
        assert await rig.open_files() == 0

    asyncio.run(scenario())


@pytest.mark.parametrize("free", [Backlog.trim, Backlog.release])
def test_the_pages_of_a_backlog_return_to_the_kernel(free):
    backlog, piece, pinned = Backlog(0), NOISE[:50_000], []
    for _ in range(1000):
        backlog.append(piece)
        pinned.append(bytes(1000))
    before = resident_bytes(os.getpid())
    free(backlog, backlog.end)
    backlog.free_spares(0)
    assert before - resident_bytes(os.getpid()) > 40 * MB


@pytest.mark.parametrize(
    ("settings", "copies"), [({}, 0), ({"save": [(1, 1)]}, 1), ({"appendonly": True}, 2)]
)
def test_it_leaves_the_data_files_their_space(tmp_path, monkeypatch, settings, copies):
    async def scenario():
        rig, needed = Rig(tmp_path, **settings), 2 * FREE_BYTES_MIN + copies * DATA_BYTES + 2 * MB
        monkeypatch.setattr(disk_space, "free_bytes", lambda _: needed + MB)
        assert await rig.write()
        monkeypatch.setattr(disk_space, "free_bytes", lambda _: needed - MB)
        assert not await rig.write()
        assert not rig.disk.is_usable
        for free in FREE_BYTES_MIN, FREE_BYTES_MIN - 1:
            monkeypatch.setattr(disk_space, "free_bytes", lambda _, free=free: free)
            rig.spill.measure()
            await module._READS.drain()
            assert rig.spill.is_crowded == (free < FREE_BYTES_MIN)
        rig.spill.close()
        assert await rig.open_files() == 0

    asyncio.run(scenario())


@pytest.mark.parametrize("kind", ["tmpfs", "ramfs", "ext4"])
def test_a_directory_in_memory_is_not_used(tmp_path, kind):
    device = tmp_path.stat().st_dev
    disk_space.MOUNTS.write_text(
        "1 0 9999:1 / /run rw - tmpfs none rw\n"
        f"2 0 {os.major(device)}:{os.minor(device)} / /data rw - {kind} none rw\n"
    )

    async def scenario():
        rig = Rig(tmp_path)
        assert await rig.write() == (kind == "ext4")
        rig.spill.close()

    asyncio.run(scenario())


@pytest.mark.parametrize("call", ["open", "pwrite", "fdatasync"])
def test_a_failed_write_loses_nothing_and_is_tried_again(tmp_path, monkeypatch, caplog, call):
    def fail(*_, **__):
        raise OSError(errno.EROFS, "Read-only file system")

    async def scenario():
        rig = Rig(tmp_path)
        assert call == "open" or await rig.write()
        with monkeypatch.context() as patch:
            patch.setattr(os, call, fail)
            assert not await rig.write()
            assert not await rig.write()
        assert caplog.text.count("Read-only file system") == 1
        await rig.verify_all()
        assert await rig.write()
        await rig.verify_all()
        rig.spill.close()
        assert await rig.open_files() == 0

    monkeypatch.setattr(module, "RETRY_SECONDS", 0)
    asyncio.run(scenario())


def test_a_hung_write_stops_neither_reads_nor_closing(tmp_path, monkeypatch):
    async def scenario():
        rig, resumed = Rig(tmp_path), threading.Event()
        assert await rig.write()
        monkeypatch.setattr(os, "fdatasync", lambda _: resumed.wait(60))
        rig.append(NOISE)
        rig.spill.write_until(rig.backlog.end)
        await rig.verify_all()
        rig.spill.close()
        assert module._WRITES.is_busy
        resumed.set()
        assert await rig.open_files() == 0

    asyncio.run(scenario())


@pytest.mark.parametrize("settings", [{"appendonly": True}, {"save": ((60, 1),)}])
def test_a_persistent_server_spills_without_memory_protection(tmp_path, settings):
    async def scenario():
        rig = Rig(tmp_path, **settings)
        PRESSURE.configure(0, is_enforced=False)
        try:
            assert await asyncio.wait_for(rig.write(), 20)
        finally:
            PRESSURE.configure(0, is_enforced=True)
            rig.spill.close()
        assert await rig.open_files() == 0

    asyncio.run(scenario())


def test_nothing_is_written_without_memory_protection(tmp_path):
    async def scenario():
        rig = Rig(tmp_path)
        rig.append(NOISE[: 2 * MB])
        PRESSURE.configure(0, is_enforced=False)
        try:
            rig.spill.write_until(rig.backlog.end)
            assert (await rig.open_files(), rig.backlog.memory_start) == (0, 0)
        finally:
            PRESSURE.configure(0, is_enforced=True)
        assert await rig.write()
        rig.spill.close()
        assert await rig.open_files() == 0

    asyncio.run(scenario())
