"""Clients and replicas recover from a stuck primary or corrupt files without an operator."""

from __future__ import annotations

import contextlib

import pytest

from tests.support.patience import attempts, until
from tests.support.processes import stopped
from tests.support.replicas import (
    OK,
    PATIENCE_SECONDS,
    await_info,
    await_sync,
    call,
    crash,
    follow,
    restart,
    running,
)
from tests.support.resp_client import encode

pytestmark = [pytest.mark.distributed, pytest.mark.safety, pytest.mark.usefixtures("ours_only")]
OPTIONS = ("--health-grace-period", "1", "--appendonly", "yes")


def test_a_stuck_server_disconnects_clients_that_keep_writing() -> None:
    with running(*OPTIONS) as primary, running() as replica:
        follow(replica, primary)
        with primary.client() as writer, primary.client() as monitor, stopped(primary.pid):
            until(lambda: monitor.call("PING").startswith(b"-STUCK"))
            assert writer.call("SET", "a", 1).startswith(b"-STUCK")
            with pytest.raises(ConnectionError):  # noqa: PT012
                for _ in attempts(PATIENCE_SECONDS, "the connection stays open", 0.1):
                    assert writer.call("SET", "a", 1).startswith(b"-STUCK")
            assert monitor.call("PING").startswith(b"-STUCK")


def test_a_stuck_primary_disconnects_writers_whose_last_command_is_no_write() -> None:
    with running(*OPTIONS) as primary, running() as replica:
        follow(replica, primary)
        with (
            primary.client(PATIENCE_SECONDS) as waiting,
            primary.client(PATIENCE_SECONDS) as reading,
            stopped(primary.pid),
        ):
            until(lambda: call(primary, "PING").startswith(b"-STUCK"))
            assert waiting.call("SET", "a", 1).startswith(b"-STUCK")
            waiting.send(encode("WAIT", 1, 0))
            with pytest.raises(ConnectionError):  # noqa: PT012
                for _ in attempts(PATIENCE_SECONDS, "the connection stays open", 0.1):
                    reading.pipeline([("SET", "a", 1), ("GET", "a")])
            with contextlib.suppress(ConnectionError):
                assert waiting.read_to_end() == b""


@pytest.mark.parametrize("shards", [1, 2])
def test_a_replica_replaces_an_aof_that_it_cannot_load(shards: int) -> None:
    with running() as primary, running(*OPTIONS, shards=shards) as replica:
        assert call(primary, "MSET", "a", 1, "b", 2) == OK
        follow(replica, primary)
        await_info(replica, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
        path = min(replica.directory.rglob("*.incr.aof"))
        path.write_bytes(b"garbage" + path.read_bytes())
        crash(replica, "shard0")
        assert call(primary, "MSET", "a", 3, "c", 4) == OK
        await_sync(primary, replica)
        until(lambda: call(replica, "PING") == b"+PONG\r\n")
        kept = path.parent.with_suffix(".unloadable") / path.name
        assert kept.read_bytes().startswith(b"garbage")
        await_info(replica, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
        restart(replica)
        assert call(replica, "MGET", "a", "b", "c") == call(primary, "MGET", "a", "b", "c")


@pytest.mark.parametrize(("shards", "saves"), [(1, True), (2, True), (2, False)])
def test_a_replica_replaces_a_snapshot_that_it_cannot_load(shards: int, saves: bool) -> None:
    """A replica sets a corrupt snapshot aside, and resyncs from its primary.

    If `saves` is true, the test corrupts a snapshot that the replica wrote with SAVE. Otherwise it
    corrupts the RDB file from the full sync, which all shards load.
    """
    options = "--health-grace-period", "1", "--save", ""
    with running() as primary, running(*options, shards=shards) as replica:
        assert call(primary, "MSET", "a", 1, "b", 2) == OK
        follow(replica, primary)
        if saves:
            assert call(replica, "SAVE") == OK
        path = replica.directory / ("shard-0" if saves and shards > 1 else "") / "dump.rdb"
        path.write_bytes(b"garbage" + path.read_bytes())
        crash(replica, "shard0")
        assert call(primary, "MSET", "a", 3, "c", 4) == OK
        await_sync(primary, replica)
        until(lambda: call(replica, "PING") == b"+PONG\r\n")
        assert path.with_name("dump.rdb.unloadable").read_bytes().startswith(b"garbage")
        restart(replica, "SAVE")
        assert call(replica, "MGET", "a", "b", "c") == call(primary, "MGET", "a", "b", "c")
