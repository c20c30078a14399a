"""A shard that restarts without some acknowledged writes must not erase them on the replicas."""

from __future__ import annotations

import errno
import os
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import (
    OK,
    PATIENCE_SECONDS,
    await_info,
    await_sync,
    call,
    crash,
    follow,
    info,
    pid_of,
    running,
)
from tests.support.servers import Shardis

pytestmark = [pytest.mark.extended, pytest.mark.safety]

FULL_DISK = f"write {errno.ENOSPC} appendonlydir\n"


@pytest.fixture(scope="module")
def faults(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("trace") / "faults"


@pytest.fixture(scope="module")
def servers(faults: Path) -> Iterator[tuple[Shardis, Shardis]]:
    with running() as replica, pytest.MonkeyPatch.context() as patch:
        patch.setenv("SHARDIS_DISK_TRACE", str(faults.parent))
        with running("--appendonly", "yes") as primary:
            patch.undo()
            follow(replica, primary)
            yield primary, replica


@pytest.fixture
def primary(servers: tuple[Shardis, Shardis], faults: Path) -> Iterator[Shardis]:
    primary = servers[0]
    yield primary
    faults.unlink(missing_ok=True)
    call(primary, "SHARDIS", "ACCEPT-LOSS")
    until(lambda: call(primary, "SET", "a", "reset") == OK)
    await_sync(*servers)
    # A truncated AOF gets rewritten. Wait for that, before the next test damages the files.
    await_info(primary, "persistence", aof_rewrite_scheduled=0, aof_rewrite_in_progress=0)


def write_confirmed(server: Shardis, value: str) -> None:
    with server.client(PATIENCE_SECONDS) as client:
        assert client.pipeline([("SET", "a", value), ("WAIT", 1, 0)]) == [OK, b":1\r\n"]


def assert_protects(servers: tuple[Shardis, Shardis], reason: str) -> None:
    until(lambda: reason in info(servers[0]).get("damaged_reason", ""))
    # INFO shows the damage just before the router tells the workers to refuse commands.
    until(lambda: call(servers[0], "PING").startswith(b"-DAMAGED"))
    assert call(servers[1], "GET", "a") == b"$9\r\nconfirmed\r\n"


def test_a_full_disk_and_then_a_crash(primary, servers, faults) -> None:
    faults.write_text(FULL_DISK)
    write_confirmed(primary, "confirmed")
    crash(primary, "shard1")
    assert_protects(servers, "missing from its AOF")


def test_the_router_need_not_have_heard_of_the_failed_write(primary, servers, faults) -> None:
    write_confirmed(primary, "before")
    pid = pid_of(primary, "shard1")
    with stopped(primary.pid):
        faults.write_text(FULL_DISK)
        assert call(primary, "SET", "a", "confirmed") == OK
        until(lambda: b"confirmed" in call(servers[1], "GET", "a"))
        os.kill(pid, signal.SIGKILL)
    assert_protects(servers, "missing from its AOF")


def test_a_crash_after_the_disk_has_recovered_loses_nothing(primary, faults) -> None:
    faults.write_text(FULL_DISK)
    write_confirmed(primary, "confirmed")
    await_info(primary, "persistence", aof_last_write_status="err")
    faults.unlink()
    await_info(primary, "persistence", aof_last_write_status="ok")
    crash(primary, "shard1")
    assert until(lambda: call(primary, "GET", "a") == b"$9\r\nconfirmed\r\n")


def test_a_crash_after_a_rewrite_loses_nothing(primary) -> None:
    write_confirmed(primary, "confirmed")
    assert call(primary, "BGREWRITEAOF").startswith(b"+")
    await_info(primary, "persistence", aof_rewrite_in_progress=0)
    crash(primary, "shard1")
    assert until(lambda: call(primary, "GET", "a") == b"$9\r\nconfirmed\r\n")


@pytest.mark.parametrize("accident", ["truncated", "deleted"])
def test_an_aof_that_has_shrunk(primary, servers, accident) -> None:
    write_confirmed(primary, "confirmed")
    (path,) = primary.directory.glob("shard-1/appendonlydir/*.incr.aof")
    if accident == "truncated":
        os.truncate(path, path.stat().st_size - 1)
    else:
        shutil.rmtree(path.parent)
    crash(primary, "shard1")
    assert_protects(servers, "truncated or deleted")


@pytest.mark.parametrize(("pattern", "lost_bytes"), [("*.manifest", 0), ("*.incr.aof", 1)])
def test_a_file_that_is_put_back_ends_the_damage_if_it_is_complete(
    primary, servers, pattern, lost_bytes
) -> None:
    write_confirmed(primary, "confirmed")
    (path,) = primary.directory.glob(f"shard-1/appendonlydir/{pattern}")
    moved = path.rename(primary.directory / "moved")
    os.kill(pid_of(primary, "shard1"), signal.SIGKILL)
    assert_protects(servers, "truncated or deleted")
    os.truncate(moved, moved.stat().st_size - lost_bytes)
    moved.rename(path)
    if lost_bytes:
        until(lambda: info(primary, "everything")["shard1"].startswith("state=up"))
        assert_protects(servers, "truncated or deleted")
    else:
        until(lambda: call(primary, "GET", "a") == b"$9\r\nconfirmed\r\n")
        until(lambda: not (primary.directory / "shardis-damaged").exists())


def overwrite(primary: Shardis, old: bytes, new: bytes) -> tuple[Path, int]:
    """Corrupt shard 1's incr file without changing its size. Returns the file and the offset."""
    (path,) = primary.directory.glob("shard-1/appendonlydir/*.incr.aof")
    offset = path.read_bytes().rindex(old)
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(new)
    return path, offset


def test_a_corrupt_length_that_loads_as_a_truncated_aof(primary, servers) -> None:
    write_confirmed(primary, "confirmed")
    overwrite(primary, b"$9\r\nconfirmed", b"$99\r\n")
    crash(primary, "shard1")
    assert_protects(servers, "loaded only in part")


def test_a_repair_that_cuts_off_confirmed_writes(primary, servers) -> None:
    write_confirmed(primary, "confirmed")
    path, offset = overwrite(primary, b"*3\r\n$3\r\nSET", b"garbage")
    os.kill(pid_of(primary, "shard1"), signal.SIGKILL)
    until(lambda: "Bad file format" in primary.log())
    os.truncate(path, offset)  # as redis-check-aof --fix does
    until(lambda: info(primary, "everything")["shard1"].startswith("state=up"))
    assert_protects(servers, "loaded only in part")


def test_an_emptied_base_file(primary, servers) -> None:
    write_confirmed(primary, "confirmed")
    assert call(primary, "BGREWRITEAOF").startswith(b"+")
    await_info(primary, "persistence", aof_rewrite_in_progress=0)
    for path in primary.directory.glob("shard-1/appendonlydir/*.base.rdb"):
        os.truncate(path, 0)
    crash(primary, "shard1")
    assert_protects(servers, "truncated or deleted")


def test_an_aof_that_has_lost_the_end_of_a_large_record(primary, servers) -> None:
    """AOF truncation is detected even in a large record, which bypasses the AOF buffer."""
    write_confirmed(primary, "confirmed")
    assert call(primary, "SET", "{a}large", bytes(5 << 20)) == OK
    (path,) = primary.directory.glob("shard-1/appendonlydir/*.incr.aof")
    os.truncate(path, path.stat().st_size - 1)
    crash(primary, "shard1")
    assert_protects(servers, "truncated or deleted")
