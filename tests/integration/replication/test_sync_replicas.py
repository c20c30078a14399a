"""Tests `min-sync-replicas`, which holds replies until replicas have confirmed the write.

These tests use real processes. tests/sim/test_held_replies.py covers the possible interleavings.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from protocol.errors import UNCONFIRMED
from tests.support import processes
from tests.support.patience import until
from tests.support.replicas import OK, await_info, call, crash, follow, info, pid_of, running
from tests.support.resp_client import bulk, encode

SYNC = ("--min-sync-replicas", "1", "--sync-replicas-timeout", "60000")
REFUSED = b"-%b\r\n" % UNCONFIRMED
LARGE = b"x" * (3 << 20)


@contextlib.contextmanager
def stopped(replica):
    pid = pid_of(replica, "replicator")
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.fixture(scope="module")
def pair():
    with running(*SYNC, "--io-workers", "2") as primary, running(*SYNC, shards=1) as replica:
        assert call(primary, "SET", "k", 1) == call(primary, "GET", "k") == REFUSED
        follow(replica, primary)
        yield primary, replica


def reply_or_none(server, *args):
    with contextlib.suppress(ConnectionError):
        return call(server, *args)
    return None


def await_service(primary):
    """Wait until every worker accepts writes. Each learns of the replica by itself."""
    with contextlib.ExitStack() as stack:
        clients = {}
        while len(clients) < len(primary.worker_pids()):
            client = stack.enter_context(primary.client())
            clients[primary.worker_of(client)] = client
        until(lambda: all(one.call("SET", "probe", 1) == OK for one in clients.values()))


@pytest.mark.parametrize("is_killed", [False, True], ids=["resumed", "killed"])
def test_no_client_learns_of_a_transaction_that_a_stopped_shard_has_not_logged(is_killed):
    with contextlib.ExitStack() as stack:
        primary = stack.enter_context(running(*SYNC, "--appendonly", "yes"))
        follow(replica := stack.enter_context(running(*SYNC, shards=1)), primary)
        await_service(primary)
        writer, reader, subscriber = (stack.enter_context(primary.client()) for _ in range(3))
        subscriber.call("SUBSCRIBE", "orders")
        with processes.stopped(pid := pid_of(primary, "shard1")):  # it has "a"
            block = "MULTI", "SET b paid", "DECR a", "PUBLISH orders x", "EXEC", "PING"
            writer.send(b"".join(encode(*line.split()) for line in block))
            assert subscriber.is_quiet(1.5)
            reader.send(encode("GET", "b"))
            if is_killed:
                stack.enter_context(stopped(replica))
                os.kill(pid, signal.SIGKILL)
        if is_killed:
            assert subscriber.read_until_quiet(1.5) == b""
            assert b"paid" not in reader.read_until_quiet(0.1)
        else:
            assert subscriber.read_reply().endswith(bulk(b"x"))
            assert reader.read_reply() == bulk(b"paid")


def test_replies_and_pushes_wait_for_the_replica_but_operators_do_not(pair):
    primary, replica = pair
    await_service(primary)
    with contextlib.ExitStack() as stack:
        writer, reader, popper, subscriber, cache, sentinel = clients = [
            stack.enter_context(primary.client(resp=3)) for _ in range(6)
        ]
        subscriber.call("SUBSCRIBE", "news")
        sentinel.call("SUBSCRIBE", "__sentinel__:hello")
        assert cache.pipeline([("CLIENT", "TRACKING", "ON"), ("GET", "large")])[0] == OK
        popper.send(encode("BLMOVE", "a", "b", "LEFT", "LEFT", 0))
        await_info(primary, "clients", blocked_clients=1)
        with stopped(replica):
            block = ("SET", "large", LARGE), ("RPUSH", "a", "job"), ("PUBLISH", "news", "!")
            assert writer.pipeline([("MULTI",), *block])[0] == OK
            writer.send(encode("EXEC"))
            await_info(primary, "clients", held_clients=4)
            reader.send(encode("GET", "large"))
            await_info(primary, "clients", held_clients=5)
            with primary.client() as operator:
                assert operator.call("PUBLISH", "__sentinel__:hello", "hello") == b":1\r\n"
                commands = ("MULTI",), ("CONFIG", "SET", "timeout", 0), ("EXEC",), ("PING",)
                assert operator.pipeline(commands)[2:] == [b"*1\r\n" + OK, b"+PONG\r\n"]
                assert operator.call("MONITOR") == OK
                call(primary, "ECHO", "watched")
                assert b"watched" in operator.read_reply()
            assert sentinel.read_reply().endswith(bulk(b"hello"))
            assert all(client.is_quiet(0.01) for client in clients)
        assert writer.read_reply().startswith(b"*3\r\n+OK\r\n:1\r\n")
        assert reader.read_reply() == bulk(LARGE)
        assert popper.read_reply() == bulk(b"job")
        assert call(replica, "LINDEX", "b", 0) == bulk(b"job")
        assert subscriber.read_reply().endswith(bulk(b"!"))
        assert b"invalidate" in cache.read_reply()
    assert int(info(primary, "clients")["total_held_replies"]) >= 5


def unread(client):
    return b"" if client.is_quiet(0) else client.socket.recv(1 << 16, socket.MSG_PEEK)


def lines(text):
    return [line.replace("LARGE", LARGE.decode()).split("|") for line in text.split("; ") if line]


def escapes(primary, client, pipeline):
    """Send `pipeline` while the replica is stopped, and return whether all replies arrived.

    False means that the primary is withholding a reply until the replica acknowledges.
    """
    held, calls = int(info(primary, "clients")["held_clients"]), lines(pipeline)
    client.send(b"".join(encode(*one) for one in calls))

    def has_all():
        return unread(client).count(b"\r\n") >= len(calls)

    until(lambda: has_all() or int(info(primary, "clients")["held_clients"]) > held)
    return has_all()


LIBRARY = "#!lua name=held\nredis.register_function('f', function() return 1 end)"
COPY = "EVAL|return redis.call('INCRBY', KEYS[1], redis.call('STRLEN', KEYS[2]))|2"
WRITES = [  # (acknowledged setup, pipeline under test); `a` and `b` are on different shards
    ("", "MSET|a|1|b|2"),
    ("", "MSETNX|a|1|b|2"),
    ("SET|a|1", "RENAME|a|b"),
    ("SET|a|LARGE", "RENAME|a|b"),
    ("SET|a|LARGE", "GETDEL|a"),
    ("SET|a|LARGE", "MULTI; GET|a; SET|b|1; EXEC"),
    ("SADD|a|1", "SUNIONSTORE|b|a"),
    ("RPUSH|a|1", "BLMOVE|a|b|LEFT|LEFT|0"),
    ("RPUSH|b|1", "BLPOP|a|b|0"),
    ("XADD|a|*|f|v; XGROUP|CREATE|a|g|0", "XREADGROUP|GROUP|g|c|BLOCK|0|STREAMS|a|>"),
    ("SET|b|1", f"{COPY}|a|b"),
    ("SET|b|1", "EVAL|redis.call('INCR', 'a') return redis.call('INCR', 'b')|0"),
    ("WATCH|a|b", "MULTI; INCR|a; INCR|b; EXEC"),
    ("WATCH|a", "MULTI; INCR|a; EXEC"),
    ("", "MULTI; CONFIG|SET|timeout|0; INCR|a; EXEC"),
    ("", "MULTI; PUBLISH|a|1; EXEC; MULTI; INCR|a; INCR|b; EXEC"),
    ("", "PUBLISH|a|1; MSETNX|a|1|b|2"),
    ("", f"FUNCTION|LOAD|{LIBRARY}"),
    ("SET|a|1", "FLUSHALL"),
    ("SET|a|1", "SWAPDB|0|1"),
    ("DEBUG|SET-ACTIVE-EXPIRE|0; SET|a|1|PX|1; DEBUG|SLEEP|0.05", "EXISTS|a"),
    ("SET|a|1|PX|1; DEBUG|SLEEP|0.05", "EXISTS|a|b"),
]


def test_no_kind_of_write_is_answered_before_the_replica_has_it(pair):
    primary, replica = pair
    await_service(primary)
    escaped = []
    for setup, pipeline in WRITES:
        with primary.client() as client:
            client.pipeline([("FLUSHALL",), *lines(setup)])
            with stopped(replica):
                if escapes(primary, client, pipeline):
                    escaped.append(pipeline)
            assert not client.read_replies(len(lines(pipeline)))[-1].startswith(b"-"), pipeline
    assert call(primary, "DEBUG", "SET-ACTIVE-EXPIRE", 1) == OK
    assert escaped == []


READS = [
    ("", "DBSIZE"),
    ("", "RANDOMKEY"),
    ("", "MEMORY|USAGE|a"),
    ("", "FT.SEARCH|index|*"),
    ("", "FT.AGGREGATE|index|*"),
    ("", "MULTI; INFO|keyspace; EXISTS|a; EXEC"),
    ("", "MULTI; FUNCTION|LIST; EXEC"),
    ("WATCH|a", "MULTI; EXEC"),
    ("WATCH|a|b", "MULTI; PING; EXEC"),
]


def test_no_kind_of_read_or_event_reveals_an_unconfirmed_write(pair):
    primary, replica = pair
    await_service(primary)
    assert call(primary, "FLUSHALL") == OK
    assert call(primary, "FT.CREATE", "index", "SCHEMA", "f", "TAG") == OK
    assert call(primary, "CONFIG", "SET", "notify-keyspace-events", "KA") == OK
    with contextlib.ExitStack() as stack:
        writer, listener, *readers = (
            stack.enter_context(primary.client()) for _ in range(2 + len(READS))
        )
        listener.call("PSUBSCRIBE", "__keyspace@*")
        for reader, (setup, _) in zip(readers, READS, strict=True):
            reader.pipeline([("PING",), *lines(setup)])
        with stopped(replica):
            writer.send(encode("HSET", "a", "f", "v"))
            await_info(primary, "clients", held_clients=2)
            cases = zip(readers, READS, strict=True)
            assert [text for one, (_, text) in cases if escapes(primary, one, text)] == []
            assert listener.is_quiet(0)
        assert listener.read_reply().endswith(bulk(b"hset"))
    assert call(primary, "CONFIG", "SET", "notify-keyspace-events", "") == OK
    assert call(primary, "FT.DROPINDEX", "index", "DD") == OK


def test_each_acknowledged_write_is_on_the_replica_through_changes_and_crashes(pair):
    primary, replica = pair
    await_service(primary)
    acknowledged, is_done = [0, 0], False

    def write(index):
        while not is_done:
            with (
                contextlib.suppress(ConnectionError),
                primary.client() as client,
                replica.client() as witness,
            ):
                while not is_done:
                    if (reply := client.call("INCR", f"n{index}")).startswith(b":"):
                        seen = witness.call("GET", f"n{index}")
                        assert seen.startswith(b"-LOADING") or seen == bulk(reply[1:-2])
                        acknowledged[index] += 1

    def await_writes():
        wanted = min(acknowledged) + 20
        until(lambda: min(acknowledged) > wanted or any(one.done() for one in writers))

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, index) for index in range(2)]
        try:
            await_writes()
            assert call(primary, "CONFIG", "SET", "shards", 3) == OK
            until(lambda: "state=up" in info(primary, "shards").get("shard2", ""))
            await_writes()
            for name in "replicator", "worker0":
                crash(primary, name)
                await_writes()
        finally:
            is_done = True
    for one in writers:
        one.result()


def test_an_unconfirmed_write_is_disconnected_and_later_ones_are_refused(pair):
    primary, replica = pair
    await_service(primary)
    with stopped(replica), primary.client() as writer:
        writer.send(encode("SET", "k", 2))
        await_info(primary, "clients", held_clients=1)
        assert call(primary, "CONFIG", "SET", "sync-replicas-timeout", 500) == OK
        assert writer.read_to_end() == b""
        await_info(primary, "clients", total_held_timeouts=1, sync_lease=0)
        until(lambda: reply_or_none(primary, "SET", "k", 3) == REFUSED)
        assert call(primary, "PING") == b"+PONG\r\n"
    assert call(primary, "CONFIG", "SET", "sync-replicas-timeout", 60000) == OK
    await_service(primary)
