"""With min-sync-replicas, a slow link or replica slows writers down, and disconnects nobody."""

from __future__ import annotations

import contextlib
import re
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import OK, await_sync, call, full_syncs, info, running
from tests.support.resp_client import encode

pytestmark = pytest.mark.extended

RATE = 2 << 20  # bytes per second
SYNC = "--min-sync-replicas", "1", "--sync-replicas-timeout", "2000"
FENCE = "--min-replicas-to-write", "1", "--min-replicas-max-lag", "2"
LIMITS = "--repl-backlog-size", "1mb", "--client-output-buffer-limit", "replica 4mb 0 0"


def copy(source, target, rate):
    with contextlib.suppress(OSError):
        while data := source.recv(32 << 10):
            target.sendall(data)
            time.sleep(len(data) / rate)
    for one in source, target:
        with contextlib.suppress(OSError):
            one.shutdown(socket.SHUT_RDWR)


@pytest.fixture(scope="module")
def pair():
    """A primary, and a replica that is connected once, through a slow link."""
    with contextlib.ExitStack() as stack:
        threads = stack.enter_context(ThreadPoolExecutor())
        primary = stack.enter_context(running(*SYNC, *FENCE, *LIMITS))
        replica = stack.enter_context(running(*SYNC))
        with socket.create_server(("127.0.0.1", 0)) as listener:
            assert call(replica, "REPLICAOF", *listener.getsockname()) == OK
            near = stack.enter_context(listener.accept()[0])
        far = stack.enter_context(socket.create_connection(("127.0.0.1", primary.port)))
        stack.callback(far.shutdown, socket.SHUT_RDWR)
        threads.submit(copy, far, near, RATE)
        threads.submit(copy, near, far, RATE)
        until(lambda: all(call(primary, "SET", "probe", 1) == OK for _ in range(8)))
        yield primary, replica


@contextlib.contextmanager
def bystander(primary):
    """Check that a client of other keys is served all along."""
    done = threading.Event()

    def work():
        with primary.client() as client:
            while not done.wait(0.02):
                assert client.pipeline([["GET", "probe"], ["SET", "probe", 1]]) == [
                    b"$1\r\n1\r\n",
                    OK,
                ]

    with ThreadPoolExecutor() as threads:
        working = threads.submit(work)
        try:
            yield
        finally:
            done.set()
        working.result()


def lags_until(done, primary, replica):
    while not done():
        ahead = int(info(primary)["master_repl_offset"])
        yield ahead - int(info(replica)["master_repl_offset"])
        time.sleep(0.05)


@pytest.mark.parametrize("replies", ["ON", "OFF"])
def test_writes_do_not_pile_up_behind_stalled_shards(pair, replies):
    primary, replica = pair
    count, pids = 2 * RATE // 1000, re.findall(rb"pid=(\d+)", call(primary, "INFO", "shards"))
    data = b"".join(encode("SET", f"k{number}", b"x" * 1000) for number in range(count))
    data = encode("CLIENT", "REPLY", replies) + data + encode("CLIENT", "REPLY", "ON")
    with primary.client(60) as client, ThreadPoolExecutor() as threads:
        with stopped(int(pids[0])), stopped(int(pids[1])):
            threads.submit(client.send, data, receive=False)
            time.sleep(0.2)
        reading = threads.submit(client.read_replies, count + 2 if replies == "ON" else 1)
        assert max(lags_until(reading.done, primary, replica)) < RATE
        assert set(reading.result()) == {OK}
    await_sync(primary, replica)


@pytest.mark.parametrize("name", ["SET", "PUBLISH"])
@pytest.mark.parametrize("replies", ["ON", "OFF"])
def test_a_writer_that_outruns_its_replica_is_slowed_down(pair, name, replies):
    primary, replica = pair
    count = 3 * RATE // 1000
    data = b"".join(encode(name, f"k{number}", b"x" * 1000) for number in range(count))
    with bystander(primary), primary.client(60) as client, ThreadPoolExecutor() as threads:
        client.send(encode("CLIENT", "REPLY", replies))
        sending = threads.submit(client.send, data + encode("CLIENT", "REPLY", "ON"), receive=False)
        reading = threads.submit(client.read_replies, count + 2 if replies == "ON" else 1)
        lags = list(lags_until(reading.done, primary, replica))
        sending.result()
        assert set(reading.result()) <= {OK, b":0\r\n"}
    assert max(lags) < RATE
    await_sync(primary, replica)
    assert full_syncs(primary) == 1


@pytest.mark.safety
def test_one_write_may_take_longer_than_every_limit(pair):
    primary, replica = pair
    with bystander(primary):
        assert call(primary, "SET", "large", b"x" * 5 * RATE) == OK
    await_sync(primary, replica)
    assert full_syncs(primary) == 1
