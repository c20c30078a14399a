"""min-sync-replicas with real processes. tests/sim/test_held_replies.py has the schedules."""

from __future__ import annotations

import contextlib
import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from protocol.errors import UNCONFIRMED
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
    until(lambda: all(call(primary, "SET", "probe", 1) == OK for _ in range(8)))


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
