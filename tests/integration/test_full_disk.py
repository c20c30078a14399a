"""On a full disk, large writes and AOF rewrites are refused before they change anything."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from tests.support.durable import LOGGED, digest, ours, started
from tests.support.patience import until
from tests.support.replicas import call, info
from tests.support.slots import slot

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
MISCONF = b"MISCONF Errors writing to the AOF file: No space left on device\r\n"
NO_MORE_SPACE = f"reserve {errno.ENOSPC} incr\n"


@pytest.fixture
def faults(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The path of a file in which a test lists the disk operations that should fail.

    tests/probes/disk_trace.pyx describes the format.
    """
    (tmp_path / "trace").mkdir()
    monkeypatch.setenv("SHARDIS_DISK_TRACE", str(tmp_path / "trace"))
    return tmp_path / "trace" / "faults"


def test_a_rewrite_needs_space_unless_writes_are_refused(tmp_path: Path, faults: Path) -> None:
    with started(ours(tmp_path, *LOGGED)) as server:
        faults.write_text(NO_MORE_SPACE)
        assert call(server, "BGREWRITEAOF").startswith(b"-ERR Can't execute an AOF background")
        assert call(server, "SET", "kept", 1) == b"+OK\r\n"
        until(lambda: call(server, "SET", "filler", bytes(60_000)) == b"-" + MISCONF)
        until(lambda: call(server, "PING") == b"-" + MISCONF)
        expected = digest(server)
        assert call(server, "BGREWRITEAOF").startswith(b"+Background")
        until(lambda: info(server, "persistence")["aof_last_bgrewrite_status"] == "ok")
    faults.unlink()
    with started(ours(tmp_path, *LOGGED)) as server:
        assert digest(server) == expected


def test_large_writes_are_refused_before_they_run(tmp_path: Path, faults: Path) -> None:
    assert slot(b"b") < 8192 <= slot(b"a")
    large = bytes(9 << 20)
    with started(ours(tmp_path, *LOGGED, shards=2)) as server, server.client() as client:
        client.pipeline([("HSET", "a", field, bytes(10_000)) for field in range(1000)])
        expected = digest(server)
        faults.write_text(NO_MORE_SPACE)
        for command in (
            ("RENAME", "a", "b"),
            ("COPY", "a", "b"),
            ("SET", "b", large),
            ("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, "b", large),
        ):
            assert client.call(*command) == b"-" + MISCONF, command[0]
        for commands in (
            [("RENAME", "a", "b")],
            [("SET", "b", large)],
            [("SET", "b", large[:9999])] * 999,
        ):
            assert client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1].endswith(MISCONF)
        assert digest(server) == expected
        assert client.call("SET", "b", bytes(1 << 20)) == b"+OK\r\n"
        faults.unlink()
        assert client.call("RENAME", "a", "b") == b"+OK\r\n"
        expected = digest(server)
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        assert digest(server) == expected
