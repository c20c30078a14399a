"""Detecting other servers that use a data directory but are not visible in /proc."""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path

import pytest

from persistence.files import other_servers, ownership
from persistence.files.ownership import DirectoryInUse, owning


@pytest.fixture(autouse=True)
def no_grace(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ownership, "GRACE_SECONDS", 0)


def fail_leases(monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    def fail(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(fcntl, "fcntl", fail)


@pytest.mark.parametrize("name", ["old.aof", "log/x.1.incr.aof", "shard-1/log/x.2.incr.aof"])
def test_an_open_aof_shows_a_server_in_another_container(tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    with (tmp_path / name).open("ab"), pytest.raises(DirectoryInUse, match=name), owning(tmp_path):
        pass
    with (tmp_path / name).open("rb"), owning(tmp_path):
        pass


def test_an_aof_without_leases_is_in_use_if_it_grows(tmp_path, monkeypatch) -> None:
    path = tmp_path / "appendonly.aof"
    path.touch()
    fail_leases(monkeypatch, errno.EACCES)
    monkeypatch.setattr(other_servers.time, "sleep", lambda _: None)
    assert other_servers.aof_in_use([path], may_wait=True) is None
    monkeypatch.setattr(other_servers.time, "sleep", lambda _: path.write_bytes(b"*"))
    assert other_servers.aof_in_use([path], may_wait=True) == path


def test_nfs_refusing_a_lease_means_nothing(tmp_path, monkeypatch) -> None:
    path = tmp_path / "appendonly.aof"
    path.touch()
    device = path.stat().st_dev
    (tmp_path / "self").mkdir()
    monkeypatch.setattr(other_servers, "PROCESSES", tmp_path)
    fail_leases(monkeypatch, errno.EAGAIN)
    for kind, expected in (("nfs4", None), ("ext4", path)):
        mount = f"9 1 {os.major(device)}:{os.minor(device)} / /data rw - {kind} source rw\n"
        (tmp_path / "self/mountinfo").write_text(mount)
        assert other_servers.aof_in_use([path], may_wait=False) == expected


def test_a_hidden_server_counts_if_its_user_owns_the_data(tmp_path, monkeypatch) -> None:
    def deny(*_: object) -> None:
        raise PermissionError

    process = tmp_path / "proc/77"
    (process / "task").mkdir(parents=True)
    (process / "stat").write_text("77 (valkey-server) S 1 77 77 0 -1 4194560 0\n")
    (process / "cmdline").write_text("valkey-server *:6379")
    (tmp_path / "dump.rdb").touch()
    monkeypatch.setattr(other_servers, "PROCESSES", process.parent)
    monkeypatch.setattr(os.path, "samefile", deny)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    assert "pid 77" in other_servers.server_in(tmp_path, [tmp_path / "dump.rdb"])
    assert not other_servers.server_in(tmp_path, [])
    (process / "cmdline").write_text("valkey-server *:26379 [sentinel]")
    assert not other_servers.server_in(tmp_path, [tmp_path / "dump.rdb"])
