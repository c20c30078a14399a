"""shardctl agrees with the server on which data files to use, and on which ones are valid."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

import pytest

from tests.support.durable import LOGGED, digest, ours, started
from tests.support.patience import until
from tests.support.replicas import call
from tests.support.resp_client import encode
from tests.support.servers import Server, ServerError
from tests.unit.persistence.aof.test_backup import A, B, logs
from tests.unit.shardctl.storage.test_replacing_data import GOOD, run

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
NAMES = ("--appenddirname", "logs", "--appendfilename", "my.log")


def succeed(*words: object) -> str:
    result = run(*words)
    assert result.exit_code == 0, result.output
    return result.output


def write_keys(server: Server, value: str, count: int = 40) -> None:
    call(server, "MSET", *(word for at in range(count) for word in (f"key{at}", value)))


def test_tools_use_the_names_of_the_servers_aof(tmp_path: Path) -> None:
    data, empty, backup = tmp_path / "data", tmp_path / "empty", tmp_path / "backup"
    data.mkdir()
    with started(ours(data, *LOGGED, *NAMES, shards=2)) as server:
        call(server, "SAVE")
        write_keys(server, "flushed")
        expected = digest(server)
        call(server, "FLUSHALL")
        write_keys(server, "old")
    assert "newer than the snapshot" in run("export", tmp_path / "x.rdb", "--data", data).output
    assert "--force" in run("restore", data, data, "--before-flush").output
    assert " ".join(NAMES) in succeed("restore", data, data, "--before-flush", "--force")
    with started(ours(data, *LOGGED, *NAMES, shards=2)) as server:
        assert digest(server) == expected
    succeed("restore", data, backup, "--appenddirname", "other", "--appendfilename", "other.aof")
    with started(ours(data, *LOGGED, *NAMES, shards=2)) as server:
        write_keys(server, "old")
    succeed("restore", backup, data, "--force")
    with started(ours(data, *LOGGED, *NAMES, shards=2)) as server:
        assert digest(server) == expected
    succeed("restore", backup, empty)
    with (
        pytest.raises(ServerError, match="Start with --appenddirname other"),
        started(ours(empty, *LOGGED, *NAMES)),
    ):
        pass


def test_a_directory_with_two_aofs_needs_a_name(tmp_path: Path) -> None:
    logs(tmp_path / "backup", [A])
    (log,) = logs(tmp_path / "data", [B])
    shutil.copytree(log, log.with_name("stale"))
    restore = ("restore", tmp_path / "backup", tmp_path / "data", "--force")
    assert "several AOFs" in run(*restore).output
    succeed(*restore, "--appenddirname", log.name)


def test_import_asks_for_the_name_beside_another_snapshot(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    for path in (tmp_path / "new.rdb", tmp_path / "data" / "own.rdb"):
        path.write_bytes(GOOD)
    command = ("import", tmp_path / "new.rdb", tmp_path / "data", "--force")
    assert "Warning" not in succeed(*command, "--dbfilename", "own.rdb")
    done = run(*command)
    assert (done.exit_code, "own.rdb and no dump.rdb" in done.output) == (1, True)
    assert not (tmp_path / "data" / "dump.rdb").exists()
    succeed(*command, "--dbfilename", "dump.rdb")
    assert sorted(one.name for one in (tmp_path / "data").glob("*.rdb")) == ["dump.rdb", "own.rdb"]


@pytest.mark.parametrize("shards", [1, 2])
def test_restore_accepts_the_tail_of_zeros_that_a_start_does(tmp_path: Path, shards: int) -> None:
    source, options = tmp_path / "source", (*LOGGED, "--aof-timestamp-enabled", "yes")
    source.mkdir()
    with started(ours(source, *options, shards=shards, workers=1)) as server:
        write_keys(server, "kept")
        expected = digest(server)
    incr = max(source.rglob("*.incr.aof"))
    whole = incr.read_bytes()
    incr.write_bytes(whole + b"garbage\r\n" + A + bytes(5000))
    assert "corrupt" in run("restore", source, tmp_path / "data").output
    incr.write_bytes(damaged := whole + A[:-4] + bytes(5000))
    assert "5,000 zero bytes" in succeed("restore", source, tmp_path / "data")
    succeed("restore", source, tmp_path / "at", "--at", int(time.time()))
    assert incr.read_bytes() == damaged
    with started(ours(tmp_path / "data", *LOGGED, shards=shards, workers=1)) as server:
        assert digest(server) == expected
    # A backup was fsynced, so zeros in it mean lost data.
    (source / "backup-time").write_text("1\n")
    assert "corrupt" in run("restore", source, tmp_path / "other").output


def test_import_accepts_a_tail_of_zeros(tmp_path: Path) -> None:
    torn = encode("SET", "whole", 1) + encode("SET", "torn", "value")[:-4]
    (tmp_path / "old.aof").write_bytes(torn + bytes(5000))
    output = succeed("import", tmp_path / "old.aof", tmp_path / "data")
    assert "ends with 5,000 zero bytes" in output
    snapshot = (tmp_path / "data" / "dump.rdb").read_bytes()
    assert (b"whole" in snapshot, b"torn" in snapshot) == (True, False)


@pytest.mark.sample(counts=(1, 2, 3))
@pytest.mark.parametrize("counts", [(1, 2, 3), (1, 1, 2), (3, 2, 2), (2, 1, 2), (2, 3, 2)], ids=str)
def test_a_directory_that_was_resized_online_is_restored(tmp_path: Path, counts) -> None:
    """`shardctl restore` works on the AOFs of a server whose shard count changed while it ran.

    `counts` holds the number of shards at the start, at the test's FLUSHALL and at the end.
    """

    def resize(count: int) -> None:
        assert call(server, "CONFIG", "SET", "shards", count) == b"+OK\r\n"
        until(lambda: len(server.shard_pids()) == count)
        succeed("rebalance", "--yes", "--port", server.port)

    data = tmp_path / "data"
    data.mkdir()
    with started(ours(data, *LOGGED, shards=counts[0])) as server:
        write_keys(server, "stale")
        resize(counts[1])
        write_keys(server, "flushed")
        call(server, "DEL", *(f"key{at}" for at in range(10)))
        before_flush = digest(server)
        call(server, "FLUSHALL")
        write_keys(server, "new", 20)
        resize(counts[2])
        latest = digest(server)
    newest = {path.parent: path for path in sorted(data.rglob("*.incr.aof"))}
    for path in newest.values():
        path.write_bytes(path.read_bytes() + bytes(100))
    assert "The AOF files agree" in succeed("recover", data)
    command = ("restore", data, tmp_path / "earlier", "--before-flush")
    if counts[2] < counts[1]:
        assert "shard 2 was removed after the last flush" in run(*command).output
    else:
        succeed(*command)
        with started(ours(tmp_path / "earlier", *LOGGED)) as server:
            assert digest(server) == before_flush
    for path in newest.values():
        path.write_bytes(path.read_bytes().rstrip(b"\0"))
    succeed("restore", data, tmp_path / "latest")
    with started(ours(tmp_path / "latest", *LOGGED, shards=counts[2])) as server:
        assert digest(server) == latest
