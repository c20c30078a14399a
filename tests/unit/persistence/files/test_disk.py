"""The background thread that writes files: its jobs and their results, with disk failures."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.probes.disk_trace import mark, trace_disk, trace_records, untrace_disk

from persistence.files.disk import (
    Disk,
    create_file,
    make_directory,
    open_for_append,
    rename_file,
    replace_file,
    truncate_to,
)
from tests.support.polling import is_readable

SECONDS_MAX = 30.0


@pytest.fixture
def disk() -> Iterator[Disk]:
    disk = Disk()
    yield disk
    disk.close()


@pytest.fixture
def trace(tmp_path: Path) -> Iterator[Path]:
    directory = tmp_path / "trace"
    directory.mkdir()
    trace_disk(directory)
    yield directory
    untrace_disk()


def outcomes(disk: Disk, results: list[int], count: int) -> list[int]:
    """Wait until the callbacks of finished disk jobs have put `count` entries in `results`.

    Return `results`. Each entry is 0 or an errno.
    """
    while len(results) < count:
        readable = is_readable(disk, SECONDS_MAX)
        assert readable, "the disk does not answer"
        disk.collect()
    return results


def test_jobs_are_done_in_their_order(disk: Disk, tmp_path: Path) -> None:
    path = tmp_path / "log"
    fd = open_for_append(path)
    results: list[int] = []
    for number in range(100):
        disk.append(fd, b"%d," % number)
    disk.sync(fd, results.append)
    disk.rename(path, tmp_path / "renamed", results.append)
    disk.close_file(fd, results.append)
    assert outcomes(disk, results, 3) == [0, 0, 0]
    assert (tmp_path / "renamed").read_bytes() == b"".join(b"%d," % n for n in range(100))
    assert disk.waiting == 0


def test_a_file_is_replaced_whole(disk: Disk, tmp_path: Path) -> None:
    path = tmp_path / "manifest"
    path.write_bytes(b"before")
    results: list[int] = []
    disk.replace(path, b"after", results.append)
    assert outcomes(disk, results, 1) == [0]
    assert path.read_bytes() == b"after"
    replace_file(path, b"and again")
    assert path.read_bytes() == b"and again"
    assert os.listdir(tmp_path) == ["manifest"]


def test_errors_are_told_with_their_number(disk: Disk, tmp_path: Path) -> None:
    results: list[int] = []
    disk.unlink(tmp_path / "absent", results.append)
    disk.replace(tmp_path / "absent" / "file", b"", results.append)
    assert outcomes(disk, results, 2) == [errno.ENOENT, errno.ENOENT]
    with pytest.raises(FileNotFoundError):
        replace_file(tmp_path / "absent" / "file", b"")
    with pytest.raises(FileNotFoundError):
        rename_file(tmp_path / "absent", tmp_path / "other")


def test_much_that_waits_is_said(disk: Disk, tmp_path: Path) -> None:
    fd = create_file(tmp_path / "large")
    results: list[int] = []
    assert not disk.is_full
    for _ in range(40):
        disk.append(fd, bytes(1 << 20), results.append)
    outcomes(disk, results, 40)
    assert not disk.is_full
    os.close(fd)
    assert (tmp_path / "large").stat().st_size == 40 << 20


def test_a_trace_has_the_order_of_all_calls(trace: Path, tmp_path: Path) -> None:
    directory = tmp_path / "data"
    make_directory(directory)
    path = directory / "file"
    fd = open_for_append(path)
    os.close(fd)
    mark(trace, b"a mark")
    replace_file(path, b"12345")
    truncate_to(path, 3)
    temporary = str(directory / "temp-file")
    assert trace_records(trace) == [
        ("directory sync begun", str(tmp_path), 0, b""),
        ("directory sync ended", str(tmp_path), 0, b""),
        ("opened", str(path), 0, b""),
        ("marked", "", 0, b"a mark"),
        ("opened", temporary, 1, b""),
        ("written", temporary, 0, b"12345"),
        ("sync begun", temporary, 0, b""),
        ("sync ended", temporary, 0, b""),
        ("renamed", temporary, 0, os.fsencode(path)),
        ("directory sync begun", str(directory), 0, b""),
        ("directory sync ended", str(directory), 0, b""),
        ("truncated", str(path), 3, b""),
        ("sync begun", str(path), 0, b""),
        ("sync ended", str(path), 0, b""),
    ]


@pytest.mark.parametrize("call", ["open", "write", "sync", "rename", "directory"])
def test_a_file_that_cannot_be_replaced_stays(trace: Path, tmp_path: Path, call: str) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"before")
    (trace / "faults").write_text(f"{call} {errno.ENOSPC} {tmp_path.name}\n")
    with pytest.raises(OSError, match="No space") as raised:
        replace_file(path, b"after")
    assert raised.value.errno == errno.ENOSPC
    # If only the directory fsync fails, the rename has happened but may not survive a power loss.
    assert path.read_bytes() == (b"after" if call == "directory" else b"before")
    assert not (tmp_path / "temp-file").exists()


def test_a_short_write_is_completed(trace: Path, tmp_path: Path) -> None:
    (trace / "faults").write_text("write 0 file\n")
    with pytest.raises(OSError, match="No space") as raised:
        replace_file(tmp_path / "file", bytes(range(64)))
    assert raised.value.errno == errno.ENOSPC  # each write is halved, so the last byte fails
    written = [data for kind, _, _, data in trace_records(trace) if kind == "written"]
    assert b"".join(written) == bytes(range(63))
