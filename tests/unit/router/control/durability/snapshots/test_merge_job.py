"""The child process that merges snapshot files: its result, and the descriptors it keeps open."""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from actors.system.disk_queue import DATA_DISK
from persistence.rdb.merging import MergeError, verify
from router.control.durability.snapshots import merge_job
from router.control.durability.snapshots.merge_job import MergeJob
from tests.support.rdb_writer import sealed

PLAN = Mock(keep_descriptors=(), title=lambda role, index: b"")
SOURCE = sealed(b"REDIS0011\xfe\0" + b"\0\1k\5value" * 20_000 + b"\xff")


@contextlib.asynccontextmanager
async def merging(directory: Path, source: bytes, **options) -> AsyncIterator[MergeJob]:
    (directory / "source").write_bytes(source)
    job = MergeJob(directory)
    await job.start(PLAN, [directory / "source"], **options)
    child = job._process
    try:
        yield job
    finally:
        job.discard()
    assert await child.wait(60) is not None
    await DATA_DISK.drain()
    assert not job.path.exists()


def test_only_the_child_keeps_a_replaced_file_open(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(merge_job, "INLINE_BYTES_MAX", 0)
    dump = tmp_path / "dump.rdb"
    dump.write_bytes(b"the previous copy")

    def holds_dump(pid: int) -> bool:
        return f"{dump} (deleted)" in map(os.path.realpath, Path(f"/proc/{pid}/fd").iterdir())

    async def scenario() -> None:
        replaced = [tmp_path / "absent", dump]
        async with merging(tmp_path, SOURCE, growing=False, replaced=replaced) as job:
            await job.wait()
            await DATA_DISK.drain()
            verify(job.path.rename(dump))
            assert holds_dump(job._process.pid)
            assert not holds_dump(os.getpid())

    asyncio.run(scenario())


def test_a_write_that_fails_in_the_middle_of_a_block_is_reported(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with merging(tmp_path, b"", growing=True) as job:
            resource.prlimit(job._process.pid, resource.RLIMIT_FSIZE, (70_001, 70_001))
            (tmp_path / "source").write_bytes(SOURCE)
            with pytest.raises(MergeError, match="File too large"):
                await job.wait()

    asyncio.run(scenario())


def test_a_child_that_dies_without_a_report_has_failed(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with merging(tmp_path, SOURCE[:-100], growing=True) as job:
            job._process.kill()
            with pytest.raises(MergeError, match=r"died \(exit code -9\)"):
                await job.wait()

    asyncio.run(scenario())
