"""A server that uses replication replies with errors if one of its processes is stuck or down.

A server that is merely busy, for example with a long command or a slow save, keeps serving.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import (
    OK,
    PATIENCE_SECONDS,
    ManualReplica,
    await_info,
    await_sync,
    call,
    crash,
    follow,
    info,
    pid_of,
    running,
)
from tests.support.resp_client import encode
from tests.support.servers import Shardis
from tests.support.shardctl import shardctl

pytestmark = pytest.mark.extended

GRACE = ("--health-grace-period", "1")
PONG = b"+PONG\r\n"
KEYS = ("b", "a")  # on shards 0 and 1
SET = "return redis.call('SET', KEYS[1], 'script')"


@pytest.fixture(scope="module")
def pair() -> Iterator[tuple[Shardis, Shardis]]:
    with running(*GRACE, "--appendonly", "yes") as primary, running(*GRACE) as replica:
        follow(replica, primary)
        yield primary, replica


@pytest.fixture
def primary(pair: tuple[Shardis, Shardis]) -> Iterator[Shardis]:
    yield pair[0]
    until(lambda: call(pair[0], "PING") == call(pair[1], "PING") == PONG)
    call(pair[0], "CONFIG", "SET", "min-replicas-to-write", 0, "health-grace-period", 1)
    await_sync(*pair)


def await_fault(server: Shardis, cause: str) -> bytes:
    error = b"-STUCK %b\r\n" % cause.encode()
    until(lambda: call(server, "PING") == error)
    return error


@contextlib.contextmanager
def no_fault(server: Shardis) -> Iterator[None]:
    """Assert that the server never considers itself stuck or damaged during the block.

    A client waits in BLPOP throughout, and even the briefest such fault would disconnect it.
    """
    with server.client(PATIENCE_SECONDS) as blocked:
        blocked.send(encode("BLPOP", "{b}canary", 0))
        await_info(server, "clients", blocked_clients=1)
        yield
        assert call(server, "RPUSH", "{b}canary", "alive") == b":1\r\n"
        assert blocked.read_reply().endswith(b"alive\r\n")


def assert_pongs_for(server: Shardis, seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        assert call(server, "PING") == PONG
        time.sleep(0.05)


@pytest.mark.parametrize(
    ("process", "name"), [("shard1", "Shard 1"), ("router", "Router"), ("replicator", "Replicator")]
)
def test_a_stopped_process_fails_ping_and_every_write(
    primary: Shardis, process: str, name: str
) -> None:
    call(primary, "MSET", "a", "old", "b", "old")
    with primary.client(PATIENCE_SECONDS) as queued:
        assert queued.pipeline([("MULTI",), ("SET", "b", "new")]) == [OK, b"+QUEUED\r\n"]
        with stopped(primary.pid if process == "router" else pid_of(primary, process)):
            error = await_fault(primary, f"{name} is not responding")
            for key in KEYS:
                assert call(primary, "SET", key, "new") == error
                assert call(primary, "EVAL", SET, 1, key) == error
            assert call(primary, "MSET", "a", "new", "b", "new") == error
            assert queued.call("EXEC").startswith(b"-EXECABORT")
            assert call(primary, "GET", "b") == b"$3\r\nold\r\n"
    until(lambda: call(primary, "PING") == PONG)
    assert call(primary, "MGET", *KEYS) == b"*2\r\n$3\r\nold\r\n$3\r\nold\r\n"
    assert call(primary, "MSET", "a", "new", "b", "new") == OK


def test_writes_in_flight_are_never_acknowledged(primary: Shardis) -> None:
    requests = [
        encode("SET", "a", 1),
        encode("EVAL", SET, 1, "a"),
        encode("MULTI") + encode("SET", "a", 1) + encode("EXEC"),
        encode("GET", "a") + encode("SET", "b", 1),
        encode("BLPOP", "{b}queue", 0),
    ]
    with contextlib.ExitStack() as stack:
        reader, *writers = (
            stack.enter_context(primary.client(PATIENCE_SECONDS)) for _ in range(len(requests) + 1)
        )
        with stopped(pid_of(primary, "shard1")):
            reader.send(encode("EXISTS", "{a}missing"))
            for writer, request in zip(writers, requests, strict=True):
                writer.send(request)
            for writer in writers:
                assert writer.read_to_end() in (b"", OK + b"+QUEUED\r\n")
        assert reader.read_reply() == b":0\r\n"


def test_min_replicas_to_write_needs_no_router(
    primary: Shardis, pair: tuple[Shardis, Shardis]
) -> None:
    settings = ("min-replicas-to-write", 1, "min-replicas-max-lag", 1, "health-grace-period", 0)
    assert call(primary, "CONFIG", "SET", *settings) == OK
    with stopped(primary.pid):
        with stopped(pid_of(pair[1], "replicator")):
            until(lambda: call(primary, "SET", "a", 1).startswith(b"-NOREPLICAS"))
            until(lambda: b"NOREPLICAS" in call(primary, "EVAL", SET, 1, "a"))
            assert call(primary, "PING") == PONG
        until(lambda: call(primary, "SET", "a", 1) == OK)


def test_a_replica_with_a_stopped_shard_stops_acknowledging(
    primary: Shardis, pair: tuple[Shardis, Shardis]
) -> None:
    call(primary, "CONFIG", "SET", "min-replicas-to-write", 1, "min-replicas-max-lag", 2)
    with stopped(pid_of(pair[1], "shard1")):
        await_fault(pair[1], "Shard 1 is not responding")
        await_info(primary, min_slaves_good_slaves=0)
        assert call(primary, "SET", "b", 1).startswith(b"-NOREPLICAS")
    until(lambda: call(primary, "SET", "b", 1) == OK)


@pytest.mark.parametrize("command", [("DEBUG", "SLEEP", 2), ("EVAL", "while true do end", 1, "a")])
def test_a_long_command_is_no_fault(primary: Shardis, command: tuple[str | int, ...]) -> None:
    call(primary, "CONFIG", "SET", "busy-reply-threshold", 100)
    with primary.client(PATIENCE_SECONDS) as client, no_fault(primary):
        client.send(encode(*command))
        time.sleep(2)
        if command[0] == "EVAL":
            until(lambda: call(primary, "SCRIPT", "KILL") == OK)
        assert client.read_reply().startswith((OK, b"-ERR Script killed"))


def test_a_pause_of_all_processes_is_no_fault(primary: Shardis) -> None:
    with no_fault(primary):
        with contextlib.ExitStack() as stack:
            for pid in {primary.pid, *primary.pids()}:
                stack.enter_context(stopped(pid))
            time.sleep(2)
        assert_pongs_for(primary, 0.5)


def overwrite_start(path: Path, data: bytes) -> None:
    """Overwrite a file's first bytes with `data`.

    The file is never truncated or replaced, because a restarting shard may be reading it.
    """
    with path.open("r+b") as file:
        file.write(data)


def test_a_shard_that_cannot_load_is_down_until_it_can(primary: Shardis) -> None:
    assert call(primary, "SET", "a", "kept") == OK
    (path,) = primary.directory.glob("shard-1/appendonlydir/*.incr.aof")
    pid = pid_of(primary, "shard1")
    with stopped(pid):
        intact = path.read_bytes()[:1]
        overwrite_start(path, b"?")
        os.kill(pid, signal.SIGKILL)
    error = await_fault(primary, "Shard 1 is down")
    assert call(primary, "SET", "b", 1) == error
    overwrite_start(path, intact)
    until(lambda: call(primary, "PING") == PONG)
    assert call(primary, "GET", "a") == b"$4\r\nkept\r\n"


def test_info_and_doctor_name_a_stuck_shard(primary: Shardis) -> None:
    with stopped(pid_of(primary, "shard1")):
        await_info(primary, stuck=1, stuck_reason="Shard 1 is not responding")
        assert info(primary, "server")["shardis_health"] == "stuck"
        assert info(primary)["connected_slaves"] == "1"
        assert "refuses PING and writes: Shard 1" in shardctl(primary, "doctor").stdout
    await_info(primary, "server", shardis_health="ok")


def test_info_and_doctor_do_not_wait_for_a_stuck_router(primary: Shardis) -> None:
    with stopped(primary.pid):
        error = await_fault(primary, "Router is not responding")
        assert call(primary, "INFO") == error
        report = shardctl(primary, "doctor")
    assert report.returncode == 1
    assert "refuses PING and writes: Router" in report.stdout


def test_a_stream_that_is_not_advancing_shows_at_both_ends(
    primary: Shardis, pair: tuple[Shardis, Shardis]
) -> None:
    replica = pair[1]
    assert call(primary, "SET", "a", 1) == OK
    await_sync(primary, replica)
    with stopped(pid_of(replica, "shard1")):
        assert call(primary, "SET", "a", 2) == OK
        await_info(primary, stalled_reason=f"replica 127.0.0.1:{replica.port} is not acknowledging")
        await_info(replica, stalled_reason="the primary's stream is not being applied")
    until(lambda: "stalled_seconds" not in info(primary) | info(replica))


def test_saturation_is_no_fault() -> None:
    """Processes that are starved of CPU are not reported as stuck.

    The router, the replicator and shard 0 run at idle priority, on the CPU where shard 1 runs an
    endless script.
    """
    with running(*GRACE, "--busy-reply-threshold", "3000") as server, ManualReplica(server) as one:
        one.sync()
        starved = [server.pid, pid_of(server, "shard0"), pid_of(server, "replicator")]
        with server.client(PATIENCE_SECONDS) as client, no_fault(server):
            cpu = {min(os.sched_getaffinity(0))}
            for pid in (*starved, pid_of(server, "shard1")):
                os.sched_setaffinity(pid, cpu)
            for pid in starved:
                os.sched_setscheduler(pid, os.SCHED_IDLE, os.sched_param(0))
            client.send(encode("EVAL", "while true do end", 1, "a"))
            until(lambda: call(server, "PING").startswith(b"-BUSY"))
            assert call(server, "SCRIPT", "KILL") == OK


def test_a_slow_save_is_no_fault(primary: Shardis) -> None:
    call(primary, "MSET", *range(40))
    call(primary, "CONFIG", "SET", "rdb-key-save-delay", 150_000)
    with no_fault(primary):
        assert call(primary, "SAVE") == OK
    call(primary, "CONFIG", "SET", "rdb-key-save-delay", 0)


def test_a_slow_load_is_no_fault() -> None:
    with running(*GRACE, "--shard-loss-policy", "continue") as server, ManualReplica(server) as one:
        one.sync()
        call(server, "MSET", *range(80))
        assert call(server, "SAVE") == OK
        call(server, "CONFIG", "SET", "key-load-delay", 100_000)
        with no_fault(server):
            crash(server, "shard1")
        assert call(server, "DBSIZE") == b":40\r\n"


def test_shard_ports_follow_the_same_state() -> None:
    with running(*GRACE, "--cluster-enabled", "yes") as server, ManualReplica(server) as one:
        one.sync()
        healthy, stuck = (server.node(shard).client(PATIENCE_SECONDS) for shard in (0, 1))
        with healthy, stuck:
            assert stuck.call("PING") == PONG
            with stopped(pid_of(server, "shard1")):
                stuck.send(encode("SET", "a", 1))
                error = await_fault(server, "Shard 1 is not responding")
                assert healthy.pipeline([("PING",), ("SET", "b", 1)]) == [error, error]
            assert stuck.read_reply() == error
            until(lambda: healthy.call("SET", "b", 1) == OK)


def test_a_server_without_replication_keeps_serving_its_healthy_shards() -> None:
    with running(*GRACE) as server, stopped(pid_of(server, "shard1")):
        until(lambda: "state=stuck" in info(server, "everything")["shard1"])
        assert_pongs_for(server, 0.5)
        assert call(server, "SET", "b", 1) == OK
