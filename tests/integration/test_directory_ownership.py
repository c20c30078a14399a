"""Only one server or tool can use a data directory at a time.

Also, once shardis has split an AOF among its shards, redis-server must refuse to start in that
directory. It must not silently start empty.
"""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from tests.support.durable import LOGGED, KeptOracle, ours, started
from tests.support.servers import Oracle, Server, ServerError
from tests.support.shardctl import shardctl

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
SAVING = ("--save", "3600 1")


def files(directory: Path) -> dict[Path, tuple[int, bytes]]:
    paths = directory.rglob("*")
    return {one: (one.stat().st_ino, one.read_bytes() if one.is_file() else b"") for one in paths}


def call(server: Server, *words: object) -> bytes:
    with server.client() as client:
        return client.call(*words)


def refusal(server: Server) -> str:
    with pytest.raises(ServerError, match="code 1") as raised, started(server):
        pass
    return str(raised.value)


@pytest.mark.parametrize("persistence", [LOGGED, SAVING], ids=["aof", "rdb"])
def test_the_directory_of_a_running_redis_is_left_alone(tmp_path, persistence) -> None:
    options = (*persistence, "--pidfile", "redis.pid", "--unixsocket", "redis.sock")
    with started(KeptOracle(tmp_path, *options)) as redis:
        call(redis, "SET", "key", 1)
        call(redis, "SAVE")
        before = files(tmp_path)
        for trial in (options, ()):
            assert f"(redis-server, pid {redis.pid})" in refusal(ours(tmp_path, *trial, shards=2))
        done = shardctl(None, "import", tmp_path / "dump.rdb", tmp_path, "--force")
        assert (done.returncode, "in use by a server" in done.stderr) == (1, True)
        assert files(tmp_path) == before


def test_a_second_server_is_refused_until_the_first_is_killed(tmp_path) -> None:
    with started(ours(tmp_path, *LOGGED, shards=2)) as first:
        call(first, "SET", "key", 1)
        for options in (SAVING, ()):
            assert f"pid {first.pid})" in refusal(ours(tmp_path, *options))
        os.kill(first.pid, signal.SIGKILL)
        with started(ours(tmp_path, *LOGGED, shards=2)) as second:
            assert call(second, "GET", "key") == b"$1\r\n1\r\n"


def test_servers_share_a_directory_only_without_persistence(tmp_path) -> None:
    shared, other = tmp_path / "shared", tmp_path / "other"
    shared.mkdir()
    other.mkdir()
    options = ("--enable-protected-configs", "yes")
    with started(KeptOracle(shared)) as redis, started(ours(shared, *options)) as first:
        assert b"in use by a server (redis" in call(first, "CONFIG", "SET", "appendonly", "yes")
        redis.kill()
        assert call(first, "SAVE") == b"+OK\r\n"
        with started(ours(shared, *options)) as second:
            for change in (("appendonly", "yes"), ("save", "60 1")):
                assert b"is in use" in call(second, "CONFIG", "SET", *change)
            assert call(second, "CONFIG", "SET", "dir", str(other), "save", "60 1") == b"+OK\r\n"
            assert b"is in use" in call(first, "CONFIG", "SET", "dir", str(other))
            assert call(first, "CONFIG", "SET", "appendonly", "yes") == b"+OK\r\n"
            assert b"is in use" in call(second, "CONFIG", "SET", "dir", str(shared))


def test_redis_does_not_start_empty_after_its_aof_was_converted(tmp_path) -> None:
    with started(KeptOracle(tmp_path, *LOGGED)) as redis:
        call(redis, "SET", "key", 1)
    for shards in (2, 3):
        with started(ours(tmp_path, *LOGGED, shards=shards)) as server:
            assert call(server, "GET", "key") == b"$1\r\n1\r\n"
            assert "Ignoring" not in server.log()
        for release in ("redis72", "redis8", "valkey9"):
            redis = Oracle("--dir", str(tmp_path), *LOGGED, release=release)
            assert ">>> 'shardis has moved this AOF" in refusal(redis)
    with started(ours(tmp_path, *LOGGED)) as server:
        assert call(server, "GET", "key") == b"$1\r\n1\r\n"
    with started(KeptOracle(tmp_path, *LOGGED)) as redis:
        assert call(redis, "GET", "key") == b"$1\r\n1\r\n"
