"""Tests how a primary serves replicas: resyncs, WAIT, limits and timeouts.

The replicas are mostly fakes, so that the tests control what they read and acknowledge.
"""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from scripts import oracles
from tests.support.patience import until
from tests.support.replicas import (
    OK,
    PATIENCE_SECONDS,
    ManualReplica,
    await_info,
    call,
    crash,
    info,
    running,
)
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Oracle, Server, Shardis, free_port

pytestmark = pytest.mark.extended

DEFAULTS = (
    *("client-output-buffer-limit", "replica 256mb 64mb 60", "repl-timeout", "600"),
    *("min-replicas-to-write", "0", "min-replicas-max-lag", "600", "rdbcompression", "no"),
    *("repl-backlog-size", "16384", "repl-backlog-ttl", "3600", "repl-ping-replica-period", "3600"),
    *("repl-diskless-sync-delay", "0", "repl-diskless-sync-max-replicas", "0"),
)
MEGABYTE = b"x" * (1 << 20)


@pytest.fixture(scope="module")
def shared() -> Iterator[Shardis]:
    with running("--shutdown-timeout", "600", shards=3) as server:
        yield server


@pytest.fixture
def primary(shared: Shardis) -> Shardis:
    await_info(shared, connected_slaves=0)
    assert call(shared, "CONFIG", "SET", *DEFAULTS) == OK
    assert call(shared, "CONFIG", "RESETSTAT") == OK
    shared.flush()
    return shared


@pytest.fixture
def writer(primary: Shardis) -> Iterator[RespClient]:
    with primary.client(PATIENCE_SECONDS) as client:
        yield client


@pytest.fixture
def replica(primary: Shardis) -> Iterator[ManualReplica]:
    with ManualReplica(primary, "listening-port", free_port()) as manual:
        manual.sync()
        until(lambda: "state=online" in info(primary)["slave0"])
        yield manual


def await_ack(primary: Server, offset: int) -> None:
    until(lambda: f",offset={offset}," in info(primary)["slave0"])


def test_errors_are_those_of_redis(primary: Shardis, request: pytest.FixtureRequest) -> None:
    oracle = Oracle().start()
    request.addfinalizer(oracle.kill)
    for line in (
        *("REPLCONF", "REPLCONF a", "REPLCONF a b", "REPLCONF listening-port x", "REPLCONF capa x"),
        *("REPLCONF rdb-only 2", "REPLCONF rdb-only x", "REPLCONF rdb-filter-only keys"),
        *("REPLCONF ip-address " + "a" * 256, "REPLICAOF 127.0.0.1 x", "SLAVEOF 127.0.0.1 65536"),
        *("REPLICAOF no one", "PSYNC ? x", "PSYNC a 1 FAILOVER", "FAILOVER", "FAILOVER ABORT"),
        *("FAILOVER TIMEOUT 0", "FAILOVER TIMEOUT x", "FAILOVER TO a", "FAILOVER TO a b"),
        *("FAILOVER FORCE FORCE", "FAILOVER TIMEOUT 1 TIMEOUT 1", "CLIENT KILL TYPE master"),
    ):
        assert call(primary, *line.split()) == call(oracle, *line.split()), line


def test_a_replica_resumes_only_within_the_backlog(
    primary: Shardis, replica: ManualReplica
) -> None:
    assert b"flags=S " in call(primary, "CLIENT", "LIST", "TYPE", "replica")
    assert call(primary, "CLIENT", "KILL", "TYPE", "replica") == b":1\r\n"
    replica.await_close()
    call(primary, "SET", "missed", "1")
    with ManualReplica(primary) as again:
        assert again.psync(replica.replid, replica.offset) == "+CONTINUE"
        assert again.read_through(b"SET") == [[b"SELECT", b"0"], [b"SET", b"missed", b"1"]]
    await_info(primary, connected_slaves=0)
    call(primary, "SET", "large", MEGABYTE)
    until(lambda: int(info(primary)["master_repl_offset"]) > again.offset)
    end = int(info(primary)["master_repl_offset"])
    for replid, offset in ((again.replid, again.offset), (again.replid, end + 1), ("f" * 40, end)):
        with ManualReplica(primary) as late:
            assert late.psync(replid, offset) == "+FULLRESYNC"
    await_info(primary, "stats", sync_full=4, sync_partial_ok=1, sync_partial_err=3)


def test_the_stream_selects_its_database_again_after_a_save(
    replica: ManualReplica, writer: RespClient
) -> None:
    """After a SAVE, the replication stream repeats its SELECT before the next write.

    Regression: a replica that had loaded that snapshot applied the later writes to database 0.
    """
    assert writer.pipeline([["SELECT", 5], ["SET", "a", 1]]) == [OK, OK]
    replica.read_through(b"SET")
    until(lambda: writer.call("SAVE") == OK)
    writer.call("INCR", "a")
    assert replica.read_through(b"INCR")[0] == [b"SELECT", b"5"]


def test_wait_covers_the_writes_pipelined_before_it(
    primary: Shardis, replica: ManualReplica, writer: RespClient
) -> None:
    for key in "abc":  # the first WAIT goes through the router, the others do not
        replica.ack()
        await_ack(primary, replica.offset)
        writer.send(encode("SET", key, "1") + encode("WAIT", 1, 0))
        assert writer.read_reply() == OK
        replica.read_through(b"SET")
        replica.ack(replica.offset - 1)
        await_ack(primary, replica.offset - 1)
        assert writer.is_quiet(0)
        assert call(primary, "WAIT", 0, 0) == b":0\r\n"
        assert replica.read_through(b"REPLCONF") == [[b"REPLCONF", b"GETACK", b"*"]]
        replica.ack()
        assert writer.read_reply() == b":1\r\n"
    until(lambda: call(primary, "WAIT", 2, 50) == b":1\r\n")
    until(lambda: writer.pipeline([["MULTI"], ["WAIT", 2, 0], ["EXEC"]])[2] == b"*1\r\n:1\r\n")


def test_a_wait_can_be_unblocked_or_abandoned(primary: Shardis, replica: ManualReplica) -> None:
    with primary.client(PATIENCE_SECONDS) as client:
        number = int(client.call("CLIENT", "ID")[1:])
        for mode, reply in (("TIMEOUT", b":0\r\n"), ("ERROR", b"-UNBLOCKED"), ("", b"")):
            assert client.call("SET", "a", 1) == OK
            client.send(encode("WAIT", 1, 0) + encode("INCR", "a"))
            replica.read_through(b"REPLCONF")
            await_info(primary, "clients", blocked_clients=1)
            if mode:
                assert call(primary, "CLIENT", "UNBLOCK", number, mode) == b":1\r\n"
                assert client.read_reply().startswith(reply)
                assert client.read_reply() == b":2\r\n"
    await_info(primary, "clients", blocked_clients=0)
    assert call(primary, "GET", "a") == b"$1\r\n1\r\n"


@pytest.mark.parametrize("early", [b"", b"\n"], ids=["socket passed", "relayed"])
def test_a_replica_is_counted_and_killed_like_a_client(
    primary: Shardis, writer: RespClient, early: bytes
) -> None:
    """A replica's traffic counts in the network stats, and CLIENT KILL disconnects it.

    The replica sends the bytes `early` right after PSYNC.
    """
    with ManualReplica(primary) as replica:
        # A worker normally hands the replica's socket to the replicator process. If it has already
        # read bytes after PSYNC, it relays the traffic instead, as it does with TLS.
        replica.after_psync = early
        replica.sync()
        writer.call("SET", "large", MEGABYTE * 2)
        replica.read_through(b"SET")
        replica.ack()
        assert writer.call("WAIT", 1, 0) == b":1\r\n"
        assert int(info(primary, "stats")["total_net_output_bytes"]) // len(MEGABYTE) == 2
        assert writer.call("CLIENT", "KILL", "TYPE", "replica") == b":1\r\n"
        replica.await_close()


def test_waitaof_counts_only_fsynced_offsets(
    primary: Shardis, replica: ManualReplica, writer: RespClient
) -> None:
    writer.call("SET", "a", "1")
    replica.read_through(b"SET")
    replica.ack()
    await_ack(primary, replica.offset)
    assert writer.call("WAITAOF", 0, 1, 1) == b"*2\r\n:0\r\n:0\r\n"
    writer.send(encode("WAITAOF", 0, 1, 0))
    await_info(primary, "clients", blocked_clients=1)
    replica.ack(fsynced=replica.offset)
    assert writer.read_reply() == b"*2\r\n:0\r\n:1\r\n"


def test_a_crash_of_the_replicator_ends_the_history_and_pending_waits(
    primary: Shardis, replica: ManualReplica, writer: RespClient
) -> None:
    writer.call("SET", "a", "1")
    writer.send(encode("WAIT", 1, 0))
    replica.read_through(b"REPLCONF")
    crash(primary, "replicator")
    assert writer.read_reply().startswith(b"-UNBLOCKED")
    replica.await_close()
    assert writer.call("MSET", "a", "2", "b", "2") == OK
    with ManualReplica(primary) as again:
        assert again.psync(replica.replid, replica.offset) == "+FULLRESYNC"


def test_the_history_survives_a_crash_of_the_workers(
    primary: Shardis, replica: ManualReplica
) -> None:
    crash(primary, "worker0")
    crash(primary, "worker1")
    replica.await_close()
    with ManualReplica(primary) as again:
        assert again.psync(replica.replid, replica.offset) == "+CONTINUE"


def test_min_replicas_refuses_writes_but_not_reads(
    primary: Shardis, replica: ManualReplica, writer: RespClient
) -> None:
    writer.call("CONFIG", "SET", "min-replicas-to-write", 1)
    assert writer.call("SET", "a", "1") == OK
    writer.call("CONFIG", "SET", "min-replicas-to-write", 2)
    assert info(primary)["min_slaves_good_slaves"] == "1"
    assert writer.call("SET", "a", "2").startswith(b"-NOREPLICAS")
    assert b"NOREPLICAS" in writer.call("EVAL", "return redis.call('del', KEYS[1])", 1, "a")
    assert writer.pipeline([["GET", "a"], ["PING"]]) == [b"$1\r\n1\r\n", b"+PONG\r\n"]
    with ManualReplica(primary) as second:
        second.sync()
        until(lambda: writer.call("SET", "a", "2") == OK)
    until(lambda: writer.call("SET", "a", "3").startswith(b"-NOREPLICAS"))


def test_a_replica_that_stops_reading_is_dropped_at_its_limit(
    primary: Shardis, replica: ManualReplica, writer: RespClient
) -> None:
    writer.call("CONFIG", "SET", "client-output-buffer-limit", "replica 4mb 0 0")
    with ManualReplica(primary) as reading:
        reading.sync()
        for _ in range(200):
            assert writer.call("SET", "large", MEGABYTE) == OK
            assert reading.read_through(b"SET")[-1][2] == MEGABYTE
            if info(primary)["connected_slaves"] == "1":
                break
        assert ",dropped_replicas=1," in info(primary, "workers")["replicator"]
        until(lambda: writer.call("CLIENT", "LIST").count(b"flags=S ") == 1)
        assert int(info(primary)["repl_backlog_histlen"]) < len(MEGABYTE)


@pytest.mark.parametrize(
    "data",
    [b"GET a\r\n", b"*1\r\nx\r\n", b"*99999\r\n" + b"$0\r\n\r\n" * 20000],
    ids=["command", "garbage", "oversized"],
)
def test_a_replica_may_send_only_acknowledgements(
    primary: Shardis, replica: ManualReplica, data: bytes
) -> None:
    with contextlib.suppress(ConnectionError):
        replica.send(b"\nREPLCONF ACK x\r\n" + data)
    replica.await_close()
    assert info(primary)["master_replid"] == replica.replid


def test_the_log_names_a_command_from_a_replica(primary: Shardis, replica: ManualReplica) -> None:
    replica.send(encode("OBJECT", "FREQ", "k"))
    replica.await_close()
    assert "keyspace' after processing the command 'object|freq'" in primary.log()
    assert "generated a reply to command 'object|freq'" in primary.log()


def test_a_diskless_sync_counts_as_a_save_until_it_is_sent(primary: Shardis) -> None:
    call(primary, "SET", "k", MEGABYTE * 8)
    with ManualReplica(primary, "capa", "eof") as replica:
        assert replica.psync() == "+FULLRESYNC"
        fields = info(primary, "default")
        assert fields["rdb_bgsave_in_progress"] == "1" or "online" in fields["slave0"]
    await_info(primary, "persistence", rdb_bgsave_in_progress=0)


def test_an_announced_address_cannot_add_fields_to_info(primary: Shardis) -> None:
    with ManualReplica(primary, "ip-address", "a,port=1\r\nrole:slave") as replica:
        replica.sync()
        assert info(primary)["slave0"].startswith("ip=a_port_1__role:slave,port=0,")


def test_failover_waits_for_the_last_write_and_can_be_aborted(
    primary: Shardis, replica: ManualReplica, writer: RespClient
) -> None:
    """FAILOVER waits even if the replica lacks only the very last write.

    That write may still be in a shard's buffer, and not yet in the replication stream.
    """
    replica.ack()
    await_ack(primary, replica.offset)
    assert writer.pipeline([["MSET", "a", 1, "b", 1], ["FAILOVER"]]) == [OK, OK]
    writer.send(encode("SET", "a", "2"))
    await_info(primary, "clients", blocked_clients=1)
    assert call(primary, "CLIENT", "UNPAUSE") == OK
    assert call(primary, "GET", "a") == b"$1\r\n1\r\n"
    assert info(primary)["master_failover_state"] == "waiting-for-sync"
    assert call(primary, "PSYNC", "?", -1).startswith(b"-NOMASTERLINK")
    assert call(primary, "FAILOVER", "ABORT") == OK
    assert writer.read_reply() == OK
    assert writer.pipeline([["FAILOVER", "TIMEOUT", 1], ["SET", "a", "3"]]) == [OK, OK]
    await_info(primary, role="master", master_failover_state="no-failover")


def test_shutdown_waits_for_a_lagging_replica_until_it_is_aborted(
    primary: Shardis, replica: ManualReplica, writer: RespClient
) -> None:
    writer.call("SET", "a", "1")
    with primary.client(PATIENCE_SECONDS) as operator:
        operator.send(encode("SHUTDOWN"))
        replica.read_through(b"REPLCONF")
        writer.send(encode("INCR", "a"))
        assert call(primary, "GET", "a") == b"$1\r\n1\r\n"
        assert call(primary, "SHUTDOWN", "ABORT") == OK
        assert operator.read_reply().startswith(b"-ERR Errors trying to SHUTDOWN")
    assert writer.read_reply() == b":2\r\n"


def download(server: Server, option: str, path: Path) -> bytes:
    command = [str(oracles.tool("redis-cli")), "-p", str(server.port), option, str(path)]
    subprocess.run(command, check=True, capture_output=True, timeout=PATIENCE_SECONDS)
    return path.read_bytes()


def test_redis_cli_downloads_an_rdb_that_redis_loads(primary: Shardis, tmp_path: Path) -> None:
    call(primary, "DEBUG", "POPULATE", 2000, "key", 1000)
    call(
        primary, "FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() end)"
    )
    functions = download(primary, "--functions-rdb", tmp_path / "functions.rdb")
    assert b"name=lib" in functions
    assert b"key:1" not in functions
    download(primary, "--rdb", tmp_path / "dump.rdb")
    redis = Oracle()
    shutil.copy(tmp_path / "dump.rdb", redis.directory)
    try:
        assert call(redis.start(), "DEBUG", "DIGEST") == call(primary, "DEBUG", "DIGEST")
    finally:
        redis.kill()


@pytest.fixture
def left_behind(primary: Shardis) -> Iterator[ManualReplica]:
    """A replica that is stalled at the start of a diskless full sync.

    A second replica shared the same snapshot, read all of it, and disconnected.
    """
    call(primary, "DEBUG", "POPULATE", 32, "key", len(MEGABYTE))
    call(primary, "CONFIG", "SET", "repl-diskless-sync-delay", 600)
    call(primary, "CONFIG", "SET", "repl-diskless-sync-max-replicas", 2)
    with ManualReplica(primary, "capa", "eof", "listening-port", 1) as stalled:
        with ManualReplica(primary, "capa", "eof") as reading:
            stalled.request_psync()
            assert reading.psync() == stalled.read_psync_reply() == "+FULLRESYNC"
            reading.read_diskless_rdb()
        await_info(primary, connected_slaves=1)
        yield stalled


def test_a_replica_is_not_online_until_its_snapshot_is_sent(
    primary: Shardis, left_behind: ManualReplica
) -> None:
    assert ",state=send_bulk," in info(primary)["slave0"]
    assert info(primary, "persistence")["rdb_bgsave_in_progress"] == "1"
    call(primary, "CONFIG", "SET", "min-replicas-to-write", 1)
    assert call(primary, "SET", "a", 1).startswith(b"-NOREPLICAS")
    with ManualReplica(primary) as later:
        later.sync()
        until(lambda: call(primary, "SET", "a", 2) == OK)
    left_behind.read_diskless_rdb()
    until(lambda: ",state=online," in info(primary)["slave0"])
    left_behind.ack()
    assert left_behind.read_through(b"SET")[-1] == [b"SET", b"a", b"2"]
    await_info(primary, "persistence", rdb_bgsave_in_progress=0)


def test_a_replica_that_stalls_in_a_shared_snapshot_times_out_in_its_full_sync(
    primary: Shardis, left_behind: ManualReplica
) -> None:
    call(primary, "CONFIG", "SET", "repl-timeout", 1)
    await_info(primary, connected_slaves=0)
    await_info(primary, "persistence", rdb_bgsave_in_progress=0)
    assert "Disconnecting timedout replica (full sync): 127.0.0.1:1\n" in primary.log() + "\n"


@pytest.mark.distributed
def test_a_stalled_replica_does_not_hold_up_a_shared_snapshot(
    primary: Shardis, tmp_path: Path
) -> None:
    call(primary, "DEBUG", "POPULATE", 6000, "key", 10_000)
    call(primary, "CONFIG", "SET", "client-output-buffer-limit", "replica 4mb 0 0")
    call(primary, "CONFIG", "SET", "repl-diskless-sync-delay", 600)
    call(primary, "CONFIG", "SET", "repl-diskless-sync-max-replicas", 2)
    with ManualReplica(primary, "capa", "eof") as stalled:
        stalled.send(encode("PSYNC", "?", -1))
        assert len(download(primary, "--rdb", tmp_path / "dump.rdb")) > 60_000_000
        await_info(primary, connected_slaves=0)


@pytest.mark.distributed
def test_a_silent_replica_is_pinged_then_dropped_and_the_replicator_exits(
    primary: Shardis, replica: ManualReplica
) -> None:
    call(primary, "CONFIG", "SET", "repl-ping-replica-period", 1)
    replica.read_through(b"PING")
    call(primary, "CONFIG", "SET", "repl-timeout", 1, "repl-backlog-ttl", 1)
    replica.await_close()
    await_info(primary, repl_backlog_active=0)
    until(lambda: "replicator" not in info(primary, "workers"))
    with ManualReplica(primary) as again:
        assert again.psync(replica.replid, replica.offset) == "+FULLRESYNC"


@pytest.mark.distributed
def test_a_replica_is_served_over_tls() -> None:
    with running(transport="tls") as server, ManualReplica(server) as replica:
        replica.sync()
        call(server, "SET", "large", MEGABYTE * 20)
        assert replica.read_through(b"SET")[-1][2] == MEGABYTE * 20
        replica.ack()
        assert call(server, "WAIT", 1, 0) == b":1\r\n"
