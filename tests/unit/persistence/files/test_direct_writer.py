"""DirectWriter writes exactly the given bytes, whether or not the file system has direct I/O."""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

from persistence.files import direct_writer
from persistence.files.direct_writer import DirectWriter

BLOCK = 4096


@pytest.fixture(autouse=True)
def small_buffer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(direct_writer, "BLOCK_BYTES", BLOCK)
    monkeypatch.setattr(direct_writer, "BUFFER_BYTES", 4 * BLOCK)
    monkeypatch.setattr(direct_writer, "SYNC_BYTES", 8 * BLOCK)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("disk", ["real", "refuses the flag", "refuses writes", "short writes"])
def test_the_file_has_the_bytes_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, disk: str, seed: int
) -> None:
    random = Random(seed)
    real_fcntl, real_write = fcntl.fcntl, os.write

    def control(descriptor: int, command: int, flags: int = 0) -> int:
        if disk == "refuses the flag" and flags & os.O_DIRECT:
            raise OSError(errno.EINVAL, "Invalid argument")
        return real_fcntl(descriptor, command, flags)

    def write(descriptor: int, data: memoryview) -> int:
        if disk == "refuses writes" and real_fcntl(descriptor, fcntl.F_GETFL) & os.O_DIRECT:
            raise OSError(errno.EINVAL, "Invalid argument")
        return real_write(descriptor, data[: BLOCK if disk == "short writes" else None])

    sizes = [0, 1, 100, BLOCK - 1, BLOCK, 4 * BLOCK, 9 * BLOCK + 1]
    pieces = [random.randbytes(random.choice(sizes)) for _ in range(30)]
    path = tmp_path / "file"
    with path.open("wb") as file, monkeypatch.context() as patch:
        patch.setattr(fcntl, "fcntl", control)
        patch.setattr(os, "write", write)
        writer, given = DirectWriter(file.fileno()), 0
        for piece in pieces:
            writer.write(piece)
            given += len(piece)
            if random.random() < 0.3:
                writer.catch_up()
                assert path.stat().st_size == given - given % BLOCK
        writer.flush()
    assert path.read_bytes() == b"".join(pieces)


@pytest.mark.parametrize(
    ("call", "number"), [("write", errno.ENOSPC), ("write", errno.EINVAL), ("fdatasync", errno.EIO)]
)
def test_a_disk_error_is_raised(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str, number: int
) -> None:
    """`DirectWriter.catch_up`, which writes and syncs buffered data early, raises disk errors.

    It must not ignore an error and rely on the final fsync to fail, because the kernel reports a
    failed sync only once.
    """
    with (tmp_path / "file").open("wb") as file, monkeypatch.context() as patch:
        writer = DirectWriter(file.fileno())
        writer.write(bytes(9 * BLOCK))
        patch.setattr(os, call, Mock(side_effect=OSError(number, "failed")))
        with pytest.raises(OSError, match="failed"):
            writer.catch_up()
