"""Tests that a Redis replica correctly receives writes made on the shards' own ports."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.integration.test_open_slots import OTHER, TAG, Move
from tests.support.durable import started
from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import (
    OK,
    PATIENCE_SECONDS,
    ManualReplica,
    await_info,
    await_sync,
    call,
    follow,
    info,
    pid_of,
    running,
)
from tests.support.servers import Oracle, Server, Shardis

pytestmark = pytest.mark.usefixtures("ours_only")
LIBRARY = "#!lua name=lib\nredis.register_function('f', function() return 1 end)"


@pytest.fixture(scope="module")
def pair() -> Iterator[tuple[Shardis, Server]]:
    with running("--cluster-enabled", "yes", shards=3) as primary, started(Oracle()) as replica:
        follow(replica, primary)
        yield primary, replica


@pytest.fixture
def primary(pair: tuple[Shardis, Server]) -> Iterator[Shardis]:
    """An empty primary that has a replica.

    After the test, check that the replica has the same data, got no command that failed, and needed
    no full sync.
    """
    primary, replica = pair
    primary.flush()
    replid = info(primary)["master_replid"]
    yield primary
    await_sync(primary, replica)
    assert info(primary)["master_replid"] == replid
    assert info(replica, "stats")["unexpected_error_replies"] == "0"


def set_expired(server: Server, *keys: str) -> None:
    assert call(server, "DEBUG", "SET-ACTIVE-EXPIRE", 0) == OK
    for key in (*keys, "last"):
        assert call(server, "SET", key, 5, "PX", 1) == OK
    until(lambda: call(server, "EXISTS", "last") == b":0\r\n")


@pytest.mark.parametrize("flush", [("FLUSHALL",), ("EVAL", "return redis.call('FLUSHDB')", "0")])
def test_a_flush_at_a_shard_port_deletes_only_its_keys(
    primary: Shardis, flush: tuple[str, ...]
) -> None:
    call(primary, "MSET", TAG, 1, OTHER, 2)
    set_expired(primary, f"{TAG}expired")
    assert call(primary.node(0), *flush) == OK
    assert call(primary, "DBSIZE") == b":1\r\n"


def test_a_library_can_be_loaded_at_every_shard_port(
    primary: Shardis, pair: tuple[Shardis, Server]
) -> None:
    for command in (("LOAD", LIBRARY), ("DELETE", "lib")):
        for shard in range(3):
            assert not call(primary.node(shard), "FUNCTION", *command).startswith(b"-")
        await_sync(*pair)
        assert call(pair[1], "FUNCTION", "LIST") == call(primary, "FUNCTION", "LIST")


def test_writes_at_shard_ports_keep_their_order_while_the_replicator_is_stopped(
    primary: Shardis,
) -> None:
    with (
        ManualReplica(primary).sync() as observer,
        primary.node(0).client(PATIENCE_SECONDS) as first,
        primary.node(2).client(PATIENCE_SECONDS) as second,
    ):
        with stopped(pid_of(primary, "replicator")):
            for _ in range(5):  # more than the shards' ring buffers hold
                assert second.call("SET", OTHER, "x" * 600_000) == OK
                first.pipeline([("MULTI",), ("INCR", TAG), ("EXEC",)])
            second.call("DEL", OTHER)
        names = [args[0] for args in observer.read_through(b"DEL")]
    assert names == [b"SELECT", *[b"SET", b"INCR"] * 5, b"DEL"]


def test_a_key_by_key_migration_is_invisible(primary: Shardis) -> None:
    moved, copied, *expired = (f"{TAG}{name}" for name in "abcd")
    call(primary, "MSET", moved, 1, copied, 2)
    set_expired(primary, *expired)
    move = Move(primary)
    move.open()
    assert move.move(moved) == OK
    assert call(primary, "INCR", moved) == b":2\r\n"
    assert call(primary, "INCR", expired[0]) == move.source.call("INCR", expired[1]) == b":1\r\n"
    reply = move.source.call("MIGRATE", "127.0.0.1", move.port, copied, 0, 60_000, "COPY")
    assert b"With replicas" in reply
    move.close()


def test_loading_drops_no_expired_key_silently(primary: Shardis) -> None:
    set_expired(primary, TAG)
    assert call(primary, "DEBUG", "RELOAD") == OK
    assert call(primary, "SHARDIS", "RESTART", 1, "shard 0").startswith(b":")
    until(lambda: b'"pause_ms"' in call(primary, "SHARDIS", "RESTARTS"))
    until(lambda: call(primary, "INCR", TAG) == b":1\r\n")


def test_a_replica_that_leaves_aborts_its_snapshot(primary: Shardis) -> None:
    for number in range(30):
        call(primary, "SETRANGE", number, 1_000_000, "x")
    assert call(primary, "CONFIG", "SET", "rdbcompression", "no") == OK
    with ManualReplica(primary, "capa", "eof") as stalled:
        assert stalled.psync() == "+FULLRESYNC"
        await_info(primary, "persistence", rdb_bgsave_in_progress=1)
        assert call(primary, "DEL", *range(30)) == b":30\r\n"
    await_info(primary, "persistence", rdb_bgsave_in_progress=0, rdb_last_bgsave_status="ok")
    assert call(primary, "SAVE") == OK
