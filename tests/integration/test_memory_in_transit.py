"""Temporary memory that Redis would not need causes neither evictions nor OOM errors.

With three shards, the keys a, b and c are each on a different shard.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.test_growing import resized, state
from tests.integration.test_memory_limit import MIB, OOM, VALUE, counted, info, limit
from tests.support.moving import PATIENCE_SECONDS, die_at_once, move
from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import running
from tests.support.resp_client import encode
from tests.support.servers import Configuration
from tests.support.slots import slot
from tests.support.soak import scaled

pytestmark = pytest.mark.extended

OK = b"+OK\r\n"
KEYS = scaled(3000, 20_000)
ROOM = MIB // 2
POLICIES = pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
SCRATCH = """
redis.call('exists', KEYS[2])
redis.call('setrange', KEYS[1], 100e6, 'x')
for i = 1, 50 do redis.call('set', KEYS[2], i) end
return redis.call('del', KEYS[1])
"""
REQUESTS = [
    [("RENAME", "a", "b"), ("RENAMENX", "b", "a")],
    [("RENAME", "{a}text", "b"), ("RENAME", "b", "{a}text")],
    [("COPY", "a", "{c}twin", "REPLACE")],
    [("SUNIONSTORE", "{c}twin", "a", "b")],
    [("SDIFFSTORE", "b", "a", "{c}twin")],
    [("SORT", "a", "ALPHA", "LIMIT", 0, 1, "STORE", "b"), ("DEL", "b")],
    [("MULTI",), ("COPY", "a", "b"), ("RENAME", "b", "c"), ("DEL", "c"), ("EXEC",)],
    [("EVAL", SCRATCH, 2, "b", "c")],
    [("EVAL", SCRATCH, 4, "b", "c", "a", "{c}twin")],
    [("EVAL", "redis.call('copy', 'a', 'b'); return redis.call('del', 'b', 'c')", 0)],
    [
        ("MULTI",),
        ("SETRANGE", "b", 10 * MIB, "x"),
        ("EVAL", "return redis.call('set', KEYS[1], 1)", 1, "b"),
        ("DEL", "b"),
        ("EXEC",),
    ],
]


def fill(client):
    client.pipeline([("SET", f"key:{number}", VALUE) for number in range(KEYS)])


def add_large_set(client, key):
    client.call("SADD", key, *(b"%d%b" % (number, VALUE) for number in range(KEYS)))


@contextlib.contextmanager
def nothing_lost(server):
    """Keep writing to every shard during the block. Assert no errors and no evictions."""
    done = threading.Event()

    def write():
        with server.client(PATIENCE_SECONDS) as client:
            while not done.wait(0.001):
                assert client.pipeline([("SET", f"{{{tag}}}x", 1) for tag in "abc"]) == [OK] * 3

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            done.set()
        writer.result()
    with server.client(PATIENCE_SECONDS) as client:
        until(lambda: info(client, "mem_in_transit") == 0, PATIENCE_SECONDS)
        assert info(client, "evicted_keys") == 0


@pytest.fixture
def server(server_pool):
    server = server_pool.get(Configuration(shards=3))
    with server.client() as client:
        client.call("CONFIG", "RESETSTAT")
        yield server
        client.call("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")
        client.call("CONFIG", "SET", "transit-memory-budget", 0)
        client.call("CONFIG", "RESETSTAT")


@POLICIES
def test_copies_and_uncommitted_growth_do_not_count(server, policy):
    with server.client(PATIENCE_SECONDS) as client:
        fill(client)
        add_large_set(client, "a")
        add_large_set(client, "{c}twin")
        client.call("SET", "{a}text", VALUE * KEYS)
        limit(client, policy, ROOM)
        for request in REQUESTS:
            print(request)
            with nothing_lost(server):
                assert b"-" not in b"".join(client.call(*command) for command in request)


@POLICIES
@pytest.mark.parametrize("command", [("COPY", "a", "b"), ("EVAL", "redis.call('copy','a','b')", 0)])
def test_committed_growth_counts(server, policy, command):
    with server.client(PATIENCE_SECONDS) as client:
        fill(client)
        add_large_set(client, "a")
        maximum = limit(client, policy, ROOM)
        assert not client.call(*command).startswith(b"-")
        if policy == "noeviction":
            assert client.call("SET", "c", 1) == OOM
        else:
            until(lambda: info(client, "evicted_keys") and counted(client) <= maximum, 10)


COPY = "return redis.call('copy', KEYS[1], KEYS[2])"
COPIES = {
    "command": lambda *keys: [("COPY", *keys)],
    "exec": lambda *keys: [("MULTI",), ("INCR", f"{keys[0]}:n"), ("COPY", *keys), ("EXEC",)],
    "script": lambda *keys: [("EVAL", COPY, 2, *keys)],
}


@pytest.mark.parametrize("size", [60_000, 250_000], ids=["batched", "stepwise"])
@pytest.mark.parametrize("sources", [1, 60])
@pytest.mark.parametrize("form", COPIES)
def test_concurrent_copies_stop_at_the_limit(server_pool, form, sources, size):
    server = server_pool.get(Configuration(shards=3, workers=1))
    requests = [COPIES[form](f"{{a}}{number % sources}", f"{{b}}{number}") for number in range(60)]
    with contextlib.ExitStack() as stack:
        client, *others = (stack.enter_context(server.client(PATIENCE_SECONDS)) for _ in range(61))
        client.pipeline([("SET", f"{{a}}{number}", b"x" * size) for number in range(sources)])
        stack.callback(client.call, "CONFIG", "SET", "maxmemory", 0)
        limit(client, "noeviction", 4 * size)
        for other, request in zip(others, requests, strict=True):
            other.pipeline([("PING",), *request[:-1]])
        with stopped(server.worker_pids()[0]):  # all requests arrive below the limit
            for other, request in zip(others, requests, strict=True):
                other.send(encode(*request[-1]))
        copied = [OOM[1:-2] not in other.read_reply() for other in others]
        assert 3 <= sum(copied) <= 16  # four fit, and batches in flight still commit
        found = client.pipeline([("STRLEN", f"{{b}}{number}") for number in range(60)])
        assert found == [b":%d\r\n" % (size * one) for one in copied]
        if form == "exec":  # a refused transaction leaves nothing behind
            counts = client.pipeline([("GET", f"{{a}}{number}:n") for number in range(sources)])
            assert sum(int(one.split()[1]) for one in counts if one != b"$-1\r\n") == sum(copied)


def test_concurrent_copies_that_replace_values_get_no_oom(server):
    with contextlib.ExitStack() as stack:
        client, *others = (stack.enter_context(server.client(PATIENCE_SECONDS)) for _ in range(9))
        for number in range(len(others)):
            client.call("SETRANGE", f"{{a}}{number}", MIB, "x")
            client.call("COPY", f"{{a}}{number}", f"{{b}}{number}")
        limit(client, "noeviction", ROOM)
        with nothing_lost(server):
            for number, other in enumerate(others):
                other.send(encode("COPY", f"{{a}}{number}", f"{{b}}{number}", "REPLACE"))
            assert [other.read_reply() for other in others] == [b":1\r\n"] * len(others)


def test_a_block_that_has_migrated_a_key_is_not_rolled_back():
    with running("--auto-unite", "no", shards=3) as server, contextlib.ExitStack() as stack:
        client, other = (stack.enter_context(server.client(PATIENCE_SECONDS)) for _ in range(2))
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.settimeout(PATIENCE_SECONDS)
        client.call("MSET", "a", 1, "{a}leaving", 1)
        limit(client, "noeviction", ROOM)
        migrate = ("MIGRATE", *listener.getsockname(), "{a}leaving", 0, 600_000)
        client.pipeline([("MULTI",), migrate, ("COPY", "a", "b")])
        client.send(encode("EXEC"))
        target = stack.enter_context(listener.accept()[0])
        target.settimeout(PATIENCE_SECONDS)
        assert target.recv(1024)
        other.call("SETRANGE", "c", 8 * MIB, "x")
        assert other.call("SET", "c", 1) == OOM
        target.sendall(OK * 2)  # for SELECT and RESTORE
        assert client.read_reply() == b"*2\r\n+OK\r\n:1\r\n"
        assert client.call("EXISTS", "{a}leaving") == b":0\r\n"


def test_copies_beyond_the_budget_take_turns(server):
    with contextlib.ExitStack() as stack:
        client, *others = (stack.enter_context(server.client(PATIENCE_SECONDS)) for _ in range(9))
        add_large_set(client, "a")
        size = int(client.call("MEMORY", "USAGE", "a")[1:])
        client.call("CONFIG", "SET", "transit-memory-budget", MIB)
        assert info(client, "mem_transit_budget") == MIB
        for number, other in enumerate(others):
            other.send(encode("SUNIONSTORE", f"{{b}}{number}", "a"))
        with ThreadPoolExecutor() as pool:
            replies = pool.submit(lambda: [other.read_reply() for other in others])
            while not replies.done():
                assert info(client, "mem_in_transit") < 2.5 * size  # one copy per worker
        assert replies.result() == [b":%d\r\n" % KEYS] * len(others)


def test_a_peak_in_the_aof_does_not_count(own_server):
    options = "--appendonly yes --auto-aof-rewrite-percentage 0 --maxmemory-policy allkeys-lru"
    maximum = 2 * KEYS * len(VALUE)
    server = own_server(shards=3, extra=(*options.split(), "--maxmemory", str(maximum)))
    with server.client(PATIENCE_SECONDS) as client:
        client.call("CONFIG", "SET", "maxmemory", 0)
        client.call("SETRANGE", "a", 2 * maximum, "x")
        slow = [("COPY", "a", "{a}copy"), ("SETRANGE", "a", 0, "y"), ("DEL", "{a}copy")]
        client.pipeline(slow * 50)  # the peak lasts a while
        client.call("DEL", "a")
        fill(client)
        client.call("WAITAOF", 1, 0, 0)
    die_at_once(server)
    server.start()
    server.wait_until_loaded()
    killed = server.shard_pids()[2]
    os.kill(killed, signal.SIGKILL)
    until(lambda: server.shard_pids().get(2) not in (killed, 0, None), PATIENCE_SECONDS)
    server.wait_until_loaded()
    with server.client(PATIENCE_SECONDS) as client:
        assert client.call("DEBUG", "LOADAOF") == OK
        assert client.call("DBSIZE") == b":%d\r\n" % KEYS


@pytest.mark.parametrize(("policy", "budget"), [("allkeys-lru", 0), ("noeviction", 1)])
def test_resizing_a_full_server_loses_nothing(own_server, policy, budget):
    server = own_server(shards=2, workers=1, extra=("--transit-memory-budget", str(budget)))
    with server.client(PATIENCE_SECONDS) as client:
        for database in range(2):
            client.call("SELECT", database)
            fill(client)
        limit(client, policy, ROOM // 2)
        with nothing_lost(server):
            resized(server, 4)
            resized(server, 1)
        assert client.call("DBSIZE") == b":%d\r\n" % KEYS


def test_a_slot_that_exceeds_the_budget_stays(own_server):
    server = own_server(shards=2, workers=1, extra=("--transit-memory-budget", "1mb"))
    with server.client(PATIENCE_SECONDS) as client, nothing_lost(server):
        add_large_set(client, "a")
        limit(client, "allkeys-lru", ROOM)
        job = move(server, f"{slot(b'a') - 1}-{slot(b'a') + 1}", 0)
        assert (job["state"], job["slots_moved"]) == ("failed", 2), job
        assert b"raise transit-memory-budget" in client.call("CONFIG", "SET", "shards", 1)
        assert state(client)["shards"] == 2
        client.call("CONFIG", "SET", "transit-memory-budget", 0)
        resized(server, 1)
        assert client.call("SCARD", "a") == b":%d\r\n" % KEYS


def test_snapshots_and_full_syncs_do_not_count(own_server):
    primary = own_server(workers=1, extra=("--repl-diskless-sync-delay", "0"))
    options = "--replica-ignore-maxmemory no --repl-diskless-load swapdb"
    replica = own_server(workers=1, extra=tuple(options.split()))
    with primary.client(PATIENCE_SECONDS) as client, replica.client(PATIENCE_SECONDS) as other:
        for one in (client, other):
            fill(one)
            limit(one, "allkeys-lru", ROOM)
        with nothing_lost(primary):
            client.call("CONFIG", "SET", "rdb-key-save-delay", 1000)
            assert client.call("BGSAVE").startswith(b"+")
            fill(client)
            client.call("CONFIG", "SET", "rdb-key-save-delay", 0)
            other.call("REPLICAOF", "127.0.0.1", primary.port)
            until(lambda: "link_status:up" in replica.info("replication"), PATIENCE_SECONDS)
        assert info(other, "evicted_keys") == info(other, "mem_in_transit") == 0
