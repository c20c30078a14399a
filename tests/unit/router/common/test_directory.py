"""The server's private directory is never removed by another server's startup."""

from __future__ import annotations

import fcntl
import multiprocessing
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from router.common.directory import UNLOCKED_PREFIX, private_directory

STARTERS = 6
STARTS = 60


@pytest.fixture
def base() -> Iterator[Path]:
    """Yield a directory whose path, unlike tmp_path, is short enough to hold Unix sockets."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        yield Path(folder)


def start_often(base: str, failures: multiprocessing.queues.Queue[str]) -> None:
    os.environ["TMPDIR"] = base
    for _ in range(STARTS):
        try:
            with private_directory() as directory:
                Path(directory.path, "endpoint").touch()
                for _ in range(3):
                    if not Path(directory.path, "endpoint").exists():
                        failures.put("lost")
        except OSError as error:
            failures.put(repr(error))


def test_concurrent_starts_leave_each_other_s_directory_alone(base: Path) -> None:
    """Servers that start at the same time do not delete each other's socket directories.

    Regression: startup deletes unlocked directories as leftovers. In 37 of 2,400 starts, it deleted
    one that another server had just created and not yet locked.
    """
    context = multiprocessing.get_context("fork")
    failures = context.Queue()
    starters = [
        context.Process(target=start_often, args=(str(base), failures)) for _ in range(STARTERS)
    ]
    for starter in starters:
        starter.start()
    for starter in starters:
        starter.join(60)
    assert failures.empty()
    assert list(base.iterdir()) == []


def test_what_killed_servers_have_left_is_removed(
    base: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(base))
    left = base / "shardis-1-abandoned"
    left.mkdir()
    (left / "lock").touch()
    young, old = (base / f"{UNLOCKED_PREFIX}{name}" for name in ("young", "old"))
    for folder in (young, old):
        folder.mkdir()
    os.utime(old, (time.time() - 3600, time.time() - 3600))
    with private_directory() as directory:
        assert sorted(base.iterdir()) == sorted([Path(directory.path), young])


def test_the_directory_is_locked_and_never_adopted(
    base: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(base))
    with private_directory() as directory:
        path = Path(directory.path)
        assert not directory.ensure()
        (path / "lock").unlink()
        assert directory.ensure()
        shutil.rmtree(path)
        assert directory.ensure()
        cleaner = os.open(path, os.O_RDONLY)
        with pytest.raises(BlockingIOError):
            fcntl.flock(cleaner, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.close(cleaner)
        shutil.rmtree(path)
        path.mkdir()
        (path / "lock").touch()
        with pytest.raises(OSError, match=r"not empty|exists"):
            directory.ensure()
    assert (path / "lock").exists()
