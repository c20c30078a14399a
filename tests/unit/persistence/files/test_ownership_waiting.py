"""A starting server waits for an exiting server to release the data directory."""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from persistence.files import other_servers, ownership
from persistence.files.ownership import DirectoryInUse, DirectoryLocks, owning


class Clock:
    """A fake clock that simulates another server releasing its directory locks.

    `holder` has those locks. They are released when the clock reaches `release_at`.
    """

    def __init__(self) -> None:
        self.now, self.release_at, self.holder = 0.0, 0.0, DirectoryLocks()

    def advance(self, seconds: float) -> None:
        self.now += seconds
        if self.now >= self.release_at:
            self.holder.keep_only()


@pytest.mark.parametrize(
    ("shards_exit_at", "release_at", "is_free"),
    [(0, 0.5, True), (20, 20.5, True), (0, 5, False), (20, 25, False), (900, 900, False)],
)
def test_a_router_holds_the_lock_a_little_longer_than_its_shards_live(
    tmp_path: Path, monkeypatch, shards_exit_at: float, release_at: float, is_free: bool
) -> None:
    clock, locks = Clock(), DirectoryLocks()
    clock.release_at = release_at
    fake_time = SimpleNamespace(monotonic=lambda: clock.now, sleep=clock.advance)
    monkeypatch.setattr(ownership, "time", fake_time)
    monkeypatch.setattr(other_servers, "is_any_exiting", lambda: clock.now < shards_exit_at)
    assert clock.holder.lock(tmp_path, exclusive=True)
    try:
        if is_free:
            locks.claim(tmp_path, ownership.ANY_NAMES, exclusive=True)
            assert not clock.holder.lock(tmp_path, exclusive=False)
        else:
            with pytest.raises(DirectoryInUse):
                locks.claim(tmp_path, ownership.ANY_NAMES, exclusive=True)
    finally:
        locks.keep_only()
        clock.holder.keep_only()


def test_a_killed_shard_is_exiting_until_its_last_thread_has_ended(tmp_path, monkeypatch) -> None:
    """A shard whose main thread is a zombie still counts as exiting while another thread lives.

    Its memory is freed and its AOF closed only when the last thread ends.
    """
    for thread in ("77", "78"):
        (tmp_path / "77/task" / thread).mkdir(parents=True)
    (tmp_path / "77/stat").write_text("77 (shardis-s0) Z 1 77 77 0 -1 4195340 0\n")
    monkeypatch.setattr(other_servers, "PROCESSES", tmp_path)
    assert other_servers.is_any_exiting()
    (tmp_path / "77/task/78").rmdir()
    assert not other_servers.is_any_exiting()


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_in_a_container_sees_the_idle_aof_of_another_user(tmp_path, monkeypatch) -> None:
    """Root detects that another user's AOF is open, even without CAP_LEASE, as in Docker."""

    # The check takes a file lease, which only the file's owner may do without CAP_LEASE. Root must
    # therefore retry in a child process that runs as the owner.
    def without_cap_lease(file, command: int, argument: int) -> int:
        if command == fcntl.F_SETLEASE and os.geteuid() != 999:
            raise OSError(errno.EACCES, os.strerror(errno.EACCES))
        return real(file, command, argument)

    real, path = fcntl.fcntl, tmp_path / "appendonly.aof"
    path.touch()
    os.chown(path, 999, 999)
    os.utime(path, (0, 0))
    monkeypatch.setattr(fcntl, "fcntl", without_cap_lease)
    monkeypatch.setattr(ownership, "GRACE_SECONDS", 0)
    with path.open("ab"), pytest.raises(DirectoryInUse, match=path.name), owning(tmp_path):
        pass
    with owning(tmp_path):
        pass
