"""Workers answer INFO, ROLE and CONFIG GET from a cache, whose stats lag by at most 100 ms."""

from __future__ import annotations

import itertools
import os
import re
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from router.common.info import human
from router.worker.polls.polls import EXACT_HANDSHAKES_MAX, EXACT_POLLS_MAX
from tests.support.patience import until
from tests.support.replicas import OK, PATIENCE_SECONDS, ManualReplica, pid_of, running
from tests.support.resp_client import RespClient, encode, parse
from tests.support.servers import Shardis

pytestmark = pytest.mark.long

BURST = 2 * EXACT_POLLS_MAX


@pytest.fixture(scope="module")
def server() -> Iterator[Shardis]:
    with running("--save", "", shards=3) as server:
        yield server


@pytest.fixture
def clients(server: Shardis) -> Iterator[list[RespClient]]:
    """Three clients, so that both workers have at least one."""
    server.flush()
    with ExitStack() as stack:
        yield [stack.enter_context(server.client(PATIENCE_SECONDS)) for _ in range(3)]


def fields_of(reply: bytes) -> dict[str, str]:
    return dict(re.findall(r"^([^#:\r\n]+):(.*)\r$", reply.decode(), re.MULTILINE))


def poll(client: RespClient, *sections: str) -> dict[str, str]:
    """Send INFO often enough that the worker uses its cache, and return the last reply's fields."""
    return fields_of(client.pipeline([("INFO", *sections)] * BURST)[-1])


def info(client: RespClient, *sections: str) -> dict[str, str]:
    return fields_of(client.call("INFO", *sections))


@contextmanager
def stopped(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def test_rapid_calls_of_info_memory_show_the_clients_own_writes(clients) -> None:
    client, size, ask = clients[0], 10_000, ("INFO", "memory")
    exact = info(client, "memory", "server")
    calls = [call for n in range(4 * BURST) for call in (("SETRANGE", n, size, "x"), ask)]
    seen = [fields_of(reply) for reply in client.pipeline(calls)[1::2]]
    for before, after in itertools.pairwise(seen):
        used = int(after["used_memory"])
        assert int(before["used_memory"]) + size <= used <= int(after["used_memory_peak"])
        assert after["used_memory_human"] == human(used)
        assert int(after["used_memory_dataset"]) == used - int(after["used_memory_overhead"])
        assert list(after) == list(exact)[-len(after) :]
    assert seen[-1]["used_memory"] == info(client, "memory", "server")["used_memory"]
    assert client.call("CONFIG", "SET", "maxmemory-policy", "volatile-lru") == OK
    assert info(client, "memory")["maxmemory_policy"] == "volatile-lru"
    assert client.call("CONFIG", "SET", "maxmemory-policy", "noeviction") == OK


def test_a_brief_peak_of_memory_is_remembered(clients) -> None:
    ask = "INFO", "memory"
    size = int(info(clients[0], "memory")["used_memory_peak"]) + (1 << 20)
    calls = [*[ask] * 2 * BURST, ("SETRANGE", "brief", size, "x"), ask, ("DEL", "brief")]
    peak = int(fields_of(clients[0].pipeline(calls)[-2])["used_memory_peak"])
    assert size < peak <= int(info(clients[-1], "memory", "server")["used_memory_peak"])


@pytest.mark.parametrize("resp", [2, 3])
def test_the_worker_and_the_router_give_the_same_replies(server: Shardis, resp: int) -> None:
    with server.client(resp=resp) as client:
        client.pipeline([("SET", "a", 1), ("SELECT", 3), ("SET", "b", 1), ("SWAPDB", 3, 5)])
        for command in ("ROLE", "CONFIG GET *", "CONFIG GET MAXmemory nothing", "INFO keyspace x"):
            reply = client.call(*command.split())
            assert client.pipeline([["MULTI"], command.split(), ["EXEC"]])[-1] == b"*1\r\n" + reply
        ours = poll(client, "all")
        theirs = fields_of(client.pipeline([["MULTI"], ["INFO", "all"], ["EXEC"]])[-1])
        assert list(ours) == [name for name in theirs if name in ours]
        assert not [name for name in theirs.keys() - ours.keys() if "exec" not in name]


def test_state_reflects_the_commands_of_other_clients(clients: list[RespClient]) -> None:
    writer, *pollers = clients
    assert writer.call("SAVE") == OK
    for count in range(1, 9):
        poller = pollers[count % 2]
        poll(poller)
        # A cross-shard RENAME is acknowledged before the shards have executed it.
        writer.pipeline([("SET", "new", 1, "EX", 100), ("COPY", "new", f"key{count}")])
        found = info(poller)
        assert found["db0"].startswith(f"keys={count + 1},expires={count + 1},")
        assert found["rdb_changes_since_last_save"] == str(2 * count)
    for poller, limit in zip(pollers, (1 << 30, 0), strict=True):
        poll(poller)
        poller.call("CONFIG", "GET", "maxmemory")
        assert writer.pipeline([("CONFIG", "SET", "maxmemory", limit), ("SAVE",)]) == [OK, OK]
        found = info(poller)
        assert (found["maxmemory"], found["rdb_changes_since_last_save"]) == (str(limit), "0")
        assert poller.call("CONFIG", "GET", "maxmemory") == encode("maxmemory", limit)


def test_the_size_of_the_aof_reflects_other_clients(clients: list[RespClient]) -> None:
    writer, poller, _ = clients
    assert writer.call("CONFIG", "SET", "appendonly", "yes") == OK
    until(lambda: info(writer)["aof_rewrite_in_progress"] == "0")
    size = int(poll(poller, "persistence")["aof_current_size"])
    writer.call("SET", "a", "x" * 1000)
    after = info(poller, "persistence")["aof_current_size"]
    assert size + 1000 < int(after) == int(info(writer, "persistence")["aof_current_size"])
    assert writer.call("CONFIG", "SET", "appendonly", "no") == OK
    assert info(poller, "persistence")["aof_enabled"] == "0"


@pytest.mark.parametrize(
    ("command", "section", "field"),
    [
        ("GET missing", "stats", "keyspace_misses"),
        ("SUNIONSTORE a b c", "stats", "keyspace_misses"),
        ("PING", "stats", "total_commands_processed"),
        ("INFO server", "stats", "total_commands_processed"),
        ("NOSUCH", "stats", "total_error_replies"),
        ("ROLE", "commandstats", "cmdstat_role"),
        ("INFO server", "commandstats", "cmdstat_info"),
        ("GET a", "commandstats", "cmdstat_get"),
    ],
)
def test_stats_never_lag_behind_the_clients_own_commands(
    clients: list[RespClient], command: str, section: str, field: str
) -> None:
    client = clients[0]
    client.call(*command.split())
    replies = client.pipeline([("INFO", section), command.split()] * BURST)[::2]
    counts = [int(re.findall(r"\d+", fields_of(reply)[field])[0]) for reply in replies]
    assert counts == sorted(set(counts))


def test_stats_lag_by_at_most_100_ms(clients: list[RespClient]) -> None:
    reader, poller, _ = clients
    misses = int(poll(poller, "stats")["keyspace_misses"])
    reader.call("GET", "missing")
    due = time.monotonic() + 0.1
    while time.monotonic() < due:
        poll(poller, "stats")
    assert int(info(poller, "stats")["keyspace_misses"]) == misses + 1


def test_keys_that_expire_leave_the_counts_without_any_command(clients: list[RespClient]) -> None:
    clients[0].call("SET", "a", 1, "PX", 20)
    until(lambda: "db0" not in info(clients[0], "keyspace"))


def test_polls_need_no_shard(server: Shardis, clients: list[RespClient]) -> None:
    client = clients[0]
    client.call("MSET", "a", 1, "b", 2, "c", 3)
    with ExitStack() as stack:
        for pid in server.shard_pids().values():
            stack.enter_context(stopped(pid))
        found = fields_of(client.call("INFO", "server", "keyspace", "replication", timeout=4))
        assert found["db0"].startswith("keys=3,")


def test_role_and_config_get_need_no_router(server: Shardis, clients: list[RespClient]) -> None:
    writer, poller, _ = clients
    with stopped(server.pid):
        assert poller.call("ROLE").startswith(b"*3\r\n$6\r\nmaster\r\n")
        assert poller.call("CONFIG", "GET", "datab*") == encode("databases", 16)
    with ManualReplica(server) as replica:
        replica.sync()
        with stopped(server.pid):
            for _ in range(5):
                before = int(parse(poller.call("ROLE")).value[1].value)
                writer.call("SET", "a", "x" * 100)
                assert int(parse(poller.call("ROLE")).value[1].value) > before + 100
        offset = int(poll(poller)["master_repl_offset"])
        writer.call("SET", "a", "x" * 100)
        assert int(info(poller)["master_repl_offset"]) > offset + 100
        with stopped(pid_of(server, "replicator")):
            assert int(parse(poller.call("ROLE")).value[1].value) > offset + 100


def test_key_counts_are_exact_with_many_databases() -> None:
    with running("--databases", "100") as server, server.client() as one, server.client() as other:
        one.call("SELECT", 99)
        for count in range(1, 4):
            poll(other, "keyspace")
            one.call("SET", count, 1)
            assert info(other, "keyspace")["db99"].startswith(f"keys={count},")


@pytest.mark.parametrize(
    ("options", "sections"),
    [((), ("keyspace",)), ((), ("keyspace", "debug")), (("--databases", "100"), ("keyspace",))],
)
def test_key_counts_never_show_half_a_transaction(
    options: tuple[str, ...], sections: tuple[str, ...]
) -> None:
    script = "redis.call('DEL', KEYS[1]) redis.call('SET', KEYS[2], 1)"
    moves = [
        *(("RENAME", "a", "b"), ("EVAL", script, 2, "b", "a")),
        *(("MULTI",), ("DEL", "a"), ("SET", "b", 1), ("EXEC",), ("RENAME", "b", "a")),
    ]
    with (
        running("--save", "", *options, shards=2) as server,
        server.client(PATIENCE_SECONDS) as writer,
        server.client(PATIENCE_SECONDS) as poller,
    ):
        writer.call("SET", "a", 1)
        for _ in range(10):
            writer.send(b"".join(encode(*command) for command in moves * 10))
            for reply in poller.pipeline([("INFO", *sections)] * 30):
                assert fields_of(reply).get("db0", "").startswith("keys=1,")
            writer.read_replies(10 * len(moves))


def test_key_counts_wait_for_a_participant_but_not_forever() -> None:
    with (
        running("--save", "", shards=2) as server,
        server.client(PATIENCE_SECONDS) as writer,
        server.client(PATIENCE_SECONDS) as poller,
        server.client(PATIENCE_SECONDS) as other,
    ):
        with stopped(server.shard_pids()[0]):  # the shard of "b"
            writer.send(encode("MSET", "a", 1, "b", 2))
            until(lambda: other.call("EXISTS", "a") == b":1\r\n")
            assert "db0" in info(poller, "keyspace")
            poller.send(encode("INFO", "keyspace"))
            other.call("EXISTS", "a")
        assert fields_of(poller.read_reply())["db0"].startswith("keys=2,")
        assert writer.read_reply() == OK


def test_a_storm_of_handshakes_is_answered_from_the_cache() -> None:
    with running("--save", "", "--io-workers", "1") as server:
        collections = set()
        for count in range(3 * EXACT_HANDSHAKES_MAX):
            with server.client() as client:
                fields = info(client)
                assert fields.get("db0", "keys=0,").startswith(f"keys={count},")
                collections.add(fields["used_cpu_user"] + fields["used_cpu_sys"])
                assert client.call("SET", count, 1) == OK
        assert len(collections) < 3 * EXACT_HANDSHAKES_MAX
        with server.client() as client:
            client.call("GET", "missing")
            assert info(client)["keyspace_misses"] == "1"
