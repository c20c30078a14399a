"""Tests role changes, restarts and crashes, with Redis as our primary or our replica."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import processes
from tests.support.patience import until
from tests.support.replicas import (
    OK,
    PATIENCE_SECONDS,
    PROMPT,
    ManualReplica,
    await_info,
    await_sync,
    call,
    crash,
    follow,
    full_syncs,
    info,
    pid_of,
    restart,
    running,
)
from tests.support.resp_client import encode
from tests.support.servers import Oracle, Server, Shardis
from tests.support.shardctl import as_json

pytestmark = pytest.mark.extended

AOF = ("--appendonly", "yes")
SNAPSHOTS = ("--save", "3600 1")


@pytest.fixture
def redis() -> Iterator[Server]:
    server = Oracle(*PROMPT, "--repl-diskless-sync", "no", "--hz", "100").start()
    yield server
    server.kill()


@pytest.fixture(scope="module")
def shared() -> Iterator[Shardis]:
    with running(*AOF, shards=3) as server:
        yield server


@pytest.fixture
def ours(shared: Shardis, redis: Server) -> Iterator[Shardis]:
    shared.flush()
    call(shared, "CONFIG", "RESETSTAT")
    yield shared
    # A failover that a failed test left running would pause every later test's writes.
    assert call(shared, "FAILOVER", "ABORT") == b"-ERR No failover in progress.\r\n"
    assert call(shared, "REPLICAOF", "NO", "ONE") == OK


def write(server: Server) -> None:
    """Increment keys on all shards in one transaction, so that applying it twice would show.

    It uses database 5, so that the replication stream needs a SELECT.
    """
    commands = [["SELECT", 5], ["MULTI"], *(["INCR", key] for key in "abcdefgh"), ["EXEC"]]
    with server.client(PATIENCE_SECONDS) as client:
        assert client.pipeline(commands)[-1].startswith(b"*8\r\n:")


def test_failover_swaps_roles_both_ways_without_a_full_sync(ours: Shardis, redis: Server) -> None:
    follow(redis, ours)
    fields = []
    for primary, replica in ((ours, redis), (redis, ours)):
        fields.append((list(info(primary)), list(info(replica))))
        write(primary)
        assert call(primary, "FAILOVER", "TO", "127.0.0.1", replica.port) == OK
        await_info(primary, role="slave", master_failover_state="no-failover")
        assert call(primary, "SET", "a", "1").startswith(b"-READONLY")
        write(replica)
        await_sync(replica, primary)
    assert fields[0] == fields[1]
    assert (full_syncs(ours), full_syncs(redis)) == (1, 0)


def test_pfcount_changes_a_replica_only_through_its_primary(ours: Shardis, redis: Server) -> None:
    """A PFCOUNT paused by FAILOVER resumes on a replica, where it must not cache its result."""
    follow(redis, ours)
    call(ours, "PFADD", "visitors", "a", "b")
    await_sync(ours, redis)
    with ours.client(PATIENCE_SECONDS) as client:
        with processes.stopped(redis.pid):
            call(ours, "INCR", "unacknowledged")
            assert call(ours, "FAILOVER", "TO", "127.0.0.1", redis.port) == OK
            client.send(encode("PFCOUNT", "visitors"))
            until(lambda: info(ours, "clients")["blocked_clients"] == "1")
        assert client.read_reply() == b":2\r\n"
    await_info(ours, role="slave", master_failover_state="no-failover")
    assert call(ours, "GET", "visitors") == call(redis, "GET", "visitors")
    assert call(ours, "PFCOUNT", "visitors") == b":2\r\n"
    assert call(ours, "GET", "visitors") == call(redis, "GET", "visitors")
    call(redis, "PFCOUNT", "visitors")
    await_sync(redis, ours)
    assert call(ours, "GET", "visitors") == call(redis, "GET", "visitors")


def test_replicaof_works_inside_a_transaction_that_holds_keys(ours: Shardis, redis: Server) -> None:
    write(redis)
    with ours.client(PATIENCE_SECONDS) as client:
        demote = [["MSET", "a", 1, "b", 1], ["REPLICAOF", "127.0.0.1", redis.port], ["ROLE"]]
        *_, executed, after = client.pipeline([["MULTI"], *demote, ["EXEC"], ["SET", "a", 2]])
        assert executed.startswith(b"*3\r\n+OK\r\n+OK\r\n*5\r\n$5\r\nslave")
        assert after.startswith(b"-READONLY")
        await_sync(redis, ours)
        promote = [
            ["MGET", "a", "b"],
            ["REPLICAOF", "NO", "ONE"],
            ["CLIENT", "KILL", "TYPE", "normal"],
        ]
        assert client.pipeline([["MULTI"], *promote, ["EXEC"], ["SET", "a", 3]])[-1] == OK
    assert info(ours)["master_replid2"] == info(redis)["master_replid"]
    follow(redis, ours)
    assert full_syncs(ours) == 0


@pytest.mark.parametrize("was_primary", [True, False])
def test_only_a_former_primary_tries_a_partial_resync_first(
    redis: Server, was_primary: bool
) -> None:
    options = () if was_primary else ("--replicaof", "127.0.0.1", str(redis.port))
    write(redis)
    with running(*options) as server:
        if was_primary:
            assert call(server, "REPLICAOF", "127.0.0.1", redis.port) == OK
        await_sync(redis, server)
        stats = info(redis, "stats")
        assert (stats["sync_full"], stats["sync_partial_err"]) == ("1", str(int(was_primary)))


def test_demotion_disconnects_blocked_clients(ours: Shardis, redis: Server) -> None:
    commands = ["BLPOP", "a", 0], ["BLPOP", *"abcdefgh", 0], ["WAIT", 1, 0]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(ours.client(PATIENCE_SECONDS)) for _ in commands]
        for client, command in zip(clients, commands, strict=True):
            client.send(encode(*command))
        await_info(ours, "clients", blocked_clients=len(commands))
        follow(ours, redis)
        call(redis, "RPUSH", "a", "x")
        for client in clients:
            assert client.read_to_end().startswith(b"-UNBLOCKED force unblock")
    await_sync(redis, ours)


def test_waitaof_ends_with_a_full_sync_whatever_the_fsync_policy(
    ours: Shardis, redis: Server
) -> None:
    follow(ours, redis)
    with redis.client(PATIENCE_SECONDS) as client:
        call(ours, "REPLICAOF", "NO", "ONE")
        call(ours, "CONFIG", "SET", "appendfsync", "no")
        assert client.call("SET", "a", "1") == OK
        client.send(encode("WAITAOF", 0, 1, 0))
        follow(ours, redis)
        assert client.read_reply() == b"*2\r\n:0\r\n:1\r\n"


def test_waitaof_can_wait_for_the_regular_fsync(ours: Shardis) -> None:
    unsynced, synced = b"*2\r\n:0\r\n:0\r\n", b"*2\r\n:1\r\n:0\r\n"
    await_info(ours, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
    call(ours, "CONFIG", "SET", "waitaof-forces-fsync", "no", "appendfsync", "no")
    with ours.client(PATIENCE_SECONDS) as client:
        number = client.call("CLIENT", "ID")[1:-2]
        assert client.pipeline([("SET", "k", 1), ("WAITAOF", 1, 0, 20)]) == [OK, unsynced]
        client.send(encode("WAITAOF", 1, 0, 0) * 2)
        await_info(ours, "clients", blocked_clients=1)
        assert call(ours, "CLIENT", "UNBLOCK", number) == b":1\r\n"
        assert client.read_reply() == unsynced
        call(ours, "CONFIG", "SET", "appendfsync", "everysec")
        assert client.read_reply() == synced
        assert client.call("CONFIG", "SET", "waitaof-forces-fsync", "yes") == OK


def test_a_chained_replica_gets_the_primarys_bytes(ours: Shardis, redis: Server) -> None:
    follow(ours, redis)
    assert b"flags=M " in call(ours, "CLIENT", "LIST", "TYPE", "master")
    with ManualReplica(ours) as chained:
        assert chained.sync().replid == info(redis)["master_replid"]
        assert call(ours, "CLIENT", "KILL", "TYPE", "master") == b":1\r\n"
        write(redis)
        chained.read_through(b"EXEC")
        assert chained.offset == int(info(redis)["master_repl_offset"])
        assert full_syncs(redis) == 1
        call(ours, "REPLICAOF", "NO", "ONE")
        chained.await_close()
    with ManualReplica(ours) as again:
        assert again.psync(chained.replid, chained.offset) == "+CONTINUE"
        assert again.replid != chained.replid


def test_a_shard_crash_with_an_aof_starts_a_new_history(ours: Shardis) -> None:
    """After a shard crash, replicas need a full resync even though the AOF is on.

    The shard's AOF may contain a write that never reached the replication stream.
    """
    assert call(ours, "WAITAOF", 1, 0, 0).startswith(b"*2\r\n:1")
    with ManualReplica(ours) as replica:
        replica.sync()
        crash(ours, "shard1")
        replica.await_close()
    ours.wait_until_loaded()
    assert info(ours)["master_replid2"] == "0" * 40
    with ManualReplica(ours) as again:
        assert again.psync(replica.replid, replica.offset) == "+FULLRESYNC"


@pytest.mark.parametrize("process", ["shard0", "replicator"])
def test_a_new_history_starts_past_every_offset_of_the_old_one(ours: Shardis, process: str) -> None:
    """After a shard or the replicator crashes, the replication offset exceeds all earlier ones.

    A new replication ID is not enough, because cluster elections and Sentinel compare only offsets.
    """
    with ManualReplica(ours) as stale:
        stale.sync()
        pid = pid_of(ours, process)
        write(ours)  # the router has not seen this offset
        stale.read_through(b"EXEC")
        os.kill(pid, signal.SIGKILL)
        stale.await_close()
    until(lambda: re.match(rf"state=up,pid=(?!{pid},)", info(ours, "everything")[process]))
    ours.wait_until_loaded()
    assert int(info(ours)["master_repl_offset"]) > stale.offset
    with ManualReplica(ours) as fresh:
        assert fresh.sync().offset > stale.offset


def test_a_failover_is_aborted_when_no_replica_can_catch_up_any_more(ours: Shardis) -> None:
    with ManualReplica(ours) as replica:
        replica.sync()
        write(ours)
        assert call(ours, "FAILOVER") == OK
        crash(ours, "shard0")
    await_info(ours, role="master", master_failover_state="no-failover")
    ours.wait_until_loaded()
    write(ours)


def test_shutdown_waits_for_a_replica_whose_offset_is_equal_only_by_default() -> None:
    with running("--repl-diskless-sync-delay", "3600", "--shutdown-timeout", "3600") as server:
        write(server)
        with ManualReplica(server, "capa", "eof") as replica, server.client() as client:
            replica.request_psync()
            await_info(server, connected_slaves=1, master_repl_offset=0)
            client.send(encode("SHUTDOWN"))
            until(lambda: "Waiting for replicas" in server.log(20))
            assert call(server, "SHUTDOWN", "ABORT") == OK


@pytest.mark.parametrize("process", ["shard0", "replicator"])
def test_a_replica_syncs_again_after_a_crash(ours: Shardis, redis: Server, process: str) -> None:
    write(redis)
    follow(ours, redis)
    crash(ours, process)
    write(redis)
    await_sync(redis, ours)
    assert full_syncs(redis) >= 2


def test_a_crash_ends_a_failover_that_is_in_progress(ours: Shardis, redis: Server) -> None:
    follow(redis, ours)
    with processes.stopped(redis.pid):
        assert call(ours, "FAILOVER", "TO", "127.0.0.1", redis.port, "FORCE", "TIMEOUT", 1) == OK
        await_info(ours, master_failover_state="failover-in-progress")
        crash(ours, "replicator")
        await_info(ours, role="slave", master_failover_state="no-failover")


@pytest.mark.parametrize("files", [AOF, pytest.param(SNAPSHOTS, marks=pytest.mark.distributed)])
def test_a_primary_resumes_after_a_clean_restart(redis: Server, files: tuple[str, ...]) -> None:
    with running(*files) as primary:
        follow(redis, primary)
        write(primary)
        call(primary, "DEBUG", "SET-ACTIVE-EXPIRE", 0)
        call(primary, "SET", "expires while it is down", "1", "PX", 50)
        restart(primary)
        write(primary)
        until(lambda: call(redis, "DBSIZE") == b":0\r\n")
        await_sync(primary, redis)
        assert full_syncs(primary) == 0


@pytest.mark.parametrize("files", [pytest.param(AOF, marks=pytest.mark.distributed), SNAPSHOTS])
def test_a_replica_resumes_after_a_clean_restart(redis: Server, files: tuple[str, ...]) -> None:
    with running(*files, "--replicaof", "127.0.0.1", str(redis.port)) as replica:
        await_sync(redis, replica)
        write(redis)
        await_sync(redis, replica)
        await_info(replica, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
        restart(replica)
        write(redis)
        await_sync(redis, replica)
        assert full_syncs(redis) == 1


def test_an_old_id_holds_only_up_to_the_saved_offset() -> None:
    with running() as primary:
        with ManualReplica(primary) as replica:
            saved = replica.sync().offset
            until(lambda: call(primary, "SAVE") == OK)
            write(primary)
            replica.read_through(b"EXEC")
        restart(primary, "NOSAVE", "NOW")
        write(primary)
        write(primary)
        for offset, answer in ((saved, "+CONTINUE"), (replica.offset, "+FULLRESYNC")):
            with ManualReplica(primary) as again:
                assert again.psync(replica.replid, offset) == answer


def test_a_shard_that_returns_empty_does_not_wipe_the_replica(redis: Server) -> None:
    with running(*SNAPSHOTS) as primary:
        write(primary)
        follow(redis, primary)
        digest = call(redis, "DEBUG", "DIGEST")
        crash(primary, "shard0")
        for command in (["PING"], ["GET", "a"], ["SET", "a", "1"], ["PSYNC", "?", "-1"], ["SAVE"]):
            assert call(primary, *command).startswith(b"-DAMAGED")
        restart(primary, wait=False)
        await_info(primary, "default", damaged=1, loading=0)
        assert not list(primary.directory.rglob("*.rdb"))
        assert call(primary, "PSYNC", "?", -1).startswith(b"-DAMAGED")

        # Redis refuses the sync for now, because its own link to a primary is down.
        until(lambda: call(primary, "REPLICAOF", "127.0.0.1", redis.port) == OK)
        assert info(primary)["slave_priority"] == "0"
        assert call(primary, "REPLICAOF", "NO", "ONE").startswith(b"-DAMAGED")
        call(redis, "REPLICAOF", "NO", "ONE")
        await_sync(redis, primary)
        assert call(primary, "DEBUG", "DIGEST") == digest
        until(primary.answers)
        assert not (primary.directory / "shardis-damaged").exists()


def test_a_loss_can_be_accepted_afterwards_or_in_advance() -> None:
    with running(shards=3) as primary:
        crash(primary, "shard0")
        assert "damaged" not in info(primary)  # it has never had a replica
        with ManualReplica(primary) as replica:
            replica.sync()
        crash(primary, "shard1")
        assert info(primary)["damaged_reason"] == "shard 1 crashed without a complete AOF"
        assert as_json(primary, "accept-loss", "--yes") == {"damaged": False}
        write(primary)
        call(primary, "CONFIG", "SET", "shard-loss-policy", "continue")
        crash(primary, "shard2")
        assert call(primary, "SHARDIS", "ACCEPT-LOSS") == b"-ERR The dataset is not damaged\r\n"


@pytest.mark.distributed
def test_config_rewrite_keeps_the_role(redis: Server, tmp_path: Path) -> None:
    file = tmp_path / "shardis.conf"
    file.touch()

    class Configured(Shardis):
        def command(self) -> list[str]:
            words = super().command()
            words.insert(words.index("--port"), str(file))
            return words

    server = Configured().start()
    try:
        follow(server, redis)
        assert call(server, "CONFIG", "REWRITE") == OK
        restart(server)
        await_sync(redis, server)
        call(server, "REPLICAOF", "NO", "ONE")
        assert call(server, "CONFIG", "REWRITE") == OK
        assert "replicaof" not in file.read_text()
    finally:
        server.kill()


@pytest.mark.distributed
@pytest.mark.parametrize("files", [AOF, ()])
@pytest.mark.parametrize("role", ["primary", "replica"])
def test_planned_restarts_and_upgrades_need_no_full_sync(
    redis: Server, role: str, files: tuple[str, ...]
) -> None:
    with running(*files) as ours:
        primary, replica = (ours, redis) if role == "primary" else (redis, ours)
        follow(replica, primary)
        write(primary)
        await_info(ours, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
        call(ours, "SHARDIS", "RESTART", 1, "worker 0", "worker 1", "shard 0", "shard 1")
        until(
            lambda: (
                json.loads(call(ours, "SHARDIS", "RESTARTS").splitlines()[1])[0]["state"] == "done"
            )
        )
        await_sync(primary, replica)
        assert full_syncs(primary) == 1
        call(primary, "CONFIG", "RESETSTAT")
        write(primary)
        successor = as_json(ours, "upgrade")["pid"]
        try:
            write(primary)
            await_sync(primary, replica)
            assert full_syncs(primary) == 0
        finally:
            os.kill(successor, signal.SIGKILL)


def test_a_restarted_primary_expires_keys_and_expects_its_replicas() -> None:
    with running(*SNAPSHOTS) as server:
        call(server, "DEBUG", "SET-ACTIVE-EXPIRE", 0)
        call(server, "SET", "k", 1, "PX", 1)
        with ManualReplica(server) as replica:
            replica.sync()
        restart(server, "NOW")
        fields = info(server, "everything")
        assert fields["rdb_last_load_keys_expired"] == "1"
        assert int(fields["repl_backlog_histlen"]) == len(encode("SELECT", 0) + encode("DEL", "k"))
        crash(server, "shard0")
        await_info(server, damaged=1)
        marker = server.directory / "shardis-replicated"
        assert marker.exists()
        assert call(server, "CONFIG", "SET", "repl-backlog-ttl", 1) == OK
        until(lambda: not marker.exists())


@pytest.mark.parametrize("shards", [1, 2])
def test_a_promoted_replica_has_its_full_sync_on_disk_before_any_save(redis, shards):
    with running(*SNAPSHOTS, "--rdb-del-sync-files", "yes", shards=shards) as server:
        assert call(server, "SET", "old", 1) == call(server, "SAVE") == OK
        assert call(server, "CONFIG", "SET", "rdb-key-save-delay", 10**8) == OK
        call(redis, "MSET", "a", 1, "b", 2)
        follow(server, redis)
        assert call(server, "REPLICAOF", "NO", "ONE") == OK
        restart(server, "NOSAVE")
        assert call(server, "MGET", "a", "b") == encode(1, 2)
        assert call(server, "EXISTS", "old") == b":0\r\n"


def test_directives_decide_what_becomes_of_the_old_data_and_the_sync_file(redis: Server) -> None:
    with running("--rdb-del-sync-files", "yes") as server:
        assert call(server, "SET", "old", 1) == call(server, "SAVE") == OK
        saved = (server.directory / "dump.rdb").read_bytes()
        call(redis, "MSET", "a", 1, "b", 2)
        follow(server, redis)
        assert info(server, "memory")["lazyfreed_objects"] == "0"
        assert [path.read_bytes() for path in server.directory.glob("*.rdb")] == [saved]
        call(server, "REPLICAOF", "NO", "ONE")
        call(server, "CONFIG", "SET", "rdb-del-sync-files", "no", "replica-lazy-flush", "yes")
        follow(server, redis)
        until(lambda: info(server, "memory")["lazyfreed_objects"] != "0")
        assert [path.name for path in server.directory.glob("*.rdb")] == ["dump.rdb"]
        restart(server)
        assert call(server, "MGET", "a", "b") == encode(1, 2)


@pytest.mark.distributed
def test_ping_works_right_after_a_long_sleep(ours: Shardis, redis: Server) -> None:
    follow(ours, redis)
    with ours.client(PATIENCE_SECONDS) as client:
        assert client.pipeline([("DEBUG", "SLEEP", 3), ("PING",)]) == [OK, b"+PONG\r\n"]
