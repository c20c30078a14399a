"""The merge's child process: what it reports, and what it keeps open."""

from __future__ import annotations

import asyncio
import os
import resource
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from persistence.rdb.merging import MergeError, verify
from router.control.durability import merge_job
from router.control.durability.merge_job import MergeJob
from tests.support.fake_server import eventually
from tests.support.rdb_writer import sealed

PLAN = Mock(keep_descriptors=(), title=lambda role, index: b"")
SOURCE = sealed(b"REDIS0011\xfe\0" + b"\0\1k\5value" * 20_000 + b"\xff")


@pytest.fixture
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[MergeJob]:
    async def discard() -> None:
        job.discard()

    monkeypatch.setattr(merge_job, "INLINE_BYTES_MAX", 0)
    (tmp_path / "source").write_bytes(SOURCE)
    yield (job := MergeJob(tmp_path))
    if (child := job._process) is not None:
        asyncio.run(discard())
        eventually(lambda: child.exitcode is not None, 60)
    assert not job.path.exists()


def test_only_the_child_keeps_a_replaced_file_open(tmp_path: Path, job: MergeJob) -> None:
    dump = tmp_path / "dump.rdb"
    dump.write_bytes(b"the previous copy")
    job.start(PLAN, [tmp_path / "source"], growing=False, replaced=[tmp_path / "absent", dump])
    asyncio.run(job.wait())
    verify(job.path.rename(dump))
    for pid, is_open in ((job._process.pid, True), (os.getpid(), False)):
        files = map(os.path.realpath, Path(f"/proc/{pid}/fd").iterdir())
        assert (f"{dump} (deleted)" in files) == is_open


def test_a_write_that_fails_in_the_middle_of_a_block_is_reported(
    tmp_path: Path, job: MergeJob
) -> None:
    (tmp_path / "source").write_bytes(b"")
    job.start(PLAN, [tmp_path / "source"], growing=True)
    resource.prlimit(job._process.pid, resource.RLIMIT_FSIZE, (70_001, 70_001))
    (tmp_path / "source").write_bytes(SOURCE)
    with pytest.raises(MergeError, match="File too large"):
        asyncio.run(job.wait())


def test_a_child_that_dies_without_a_report_has_failed(tmp_path: Path, job: MergeJob) -> None:
    (tmp_path / "source").write_bytes(SOURCE[:-100])
    job.start(PLAN, [tmp_path / "source"], growing=True)
    job._process.kill()
    with pytest.raises(MergeError, match=r"died \(exit code -9\)"):
        asyncio.run(job.wait())
