"""New connections go to the worker that has the fewest.

They never wait for a worker that is stopped, dead, draining or out of file descriptors.
"""

from __future__ import annotations

import contextlib
import os
import resource
import signal
from pathlib import Path

import pytest

from shardctl.common.status import status_from
from tests.support.patience import until
from tests.support.processes import process, stopped
from tests.support.resp_client import RespClient, encode
from tests.support.servers import free_port
from tests.support.shardctl import as_json

PONG = b"+PONG\r\n"
pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]


class Pool:
    """A set of open connections to a server. The first one is used for INFO."""

    def __init__(self, server, stack) -> None:
        self.server, self.stack = server, stack
        self.admin = stack.enter_context(server.client())
        until(lambda: sum(self.counts()) == 1, 10)

    def workers(self):
        text = self.admin.call("INFO", "everything").partition(b"\r\n")[2].decode()
        return status_from(text).workers

    def counts(self) -> list[int]:
        return [worker["connections"] for worker in self.workers()]

    def other_worker(self):
        """Return the INFO statistics of a worker that has no connections.

        Call this while `self.admin` is the only open connection. Later, there may be no such
        worker.
        """
        return next(worker for worker in self.workers() if not worker["connections"])

    def one_by_one(self, count: int) -> list[RespClient]:
        return [self.burst(1)[0] for _ in range(count)]

    def burst(self, count: int) -> list[RespClient]:
        clients = [self.stack.enter_context(self.server.client()) for _ in range(count)]
        for client in clients:
            client.send(encode("PING"))
        assert [client.read_reply() for client in clients] == [PONG] * count
        return clients


@pytest.fixture
def pool(own_server):
    with contextlib.ExitStack() as stack:
        yield lambda **options: Pool(own_server(shards=1, **options), stack)


def is_even(counts: list[int]) -> bool:
    """Return whether no worker's connection count is more than 25% above the average.

    The counts need not be equal, because new connections bypass a worker that gets no CPU for 100
    ms.
    """
    return max(counts) <= 1.25 * sum(counts) / len(counts)


@pytest.mark.parametrize("transport", ["tcp", "tls", "unix"])
def test_connections_are_spread_evenly(pool, transport: str) -> None:
    clients = pool(workers=4, transport=transport)
    clients.one_by_one(39)
    assert is_even(clients.counts())
    clients.burst(60)
    assert is_even(clients.counts())


def test_a_new_or_restarted_worker_fills_up_first(pool) -> None:
    clients = pool(workers=2)
    victim = clients.other_worker()
    clients.one_by_one(39)
    os.kill(victim["pid"], signal.SIGKILL)
    clients.one_by_one(1)  # served whether or not the worker has restarted yet
    until(
        lambda: (
            [one["restarts"] for one in clients.workers() if one["state"] == "up"]
            in ([0, 1], [1, 0])
        ),
        10,
    )
    clients.one_by_one(19)
    assert is_even(clients.counts())

    assert clients.admin.call("CONFIG", "SET", "io-workers", 3) == b"+OK\r\n"
    (finding,) = (
        one for one in as_json(clients.server, "doctor")["findings"] if "connections" in one["what"]
    )
    assert "and worker 2 has" in finding["what"]
    clients.burst(20)
    assert is_even(clients.counts())


def test_a_stopped_worker_strands_nobody_and_catches_up(pool) -> None:
    clients = pool(workers=3)
    with stopped(clients.other_worker()["pid"]):
        clients.one_by_one(9)
        clients.burst(20)
    assert min(clients.counts()) == 0
    clients.one_by_one(15)
    assert is_even(clients.counts())


def test_connections_survive_a_worker_that_dies_before_taking_them(pool) -> None:
    clients = pool(workers=2)
    pid = clients.other_worker()["pid"]
    os.kill(pid, signal.SIGSTOP)
    until(lambda: process(pid).state == "T", 10)
    waiting = [clients.stack.enter_context(clients.server.client()) for _ in range(10)]
    os.kill(pid, signal.SIGKILL)
    assert [client.call("PING") for client in waiting] == [PONG] * 10


def test_a_draining_worker_gets_no_connections(pool) -> None:
    clients = pool(workers=3)
    clients.one_by_one(8)
    before = clients.counts()[2]
    assert clients.admin.call("CONFIG", "SET", "io-workers", 2) == b"+OK\r\n"
    clients.burst(30)
    *staying, leaving = clients.counts()
    assert leaving == before
    assert is_even(staying)


def test_a_worker_without_descriptors_leaves_connections_to_others(pool) -> None:
    clients = pool(workers=2)
    full = clients.other_worker()
    resource.prlimit(full["pid"], resource.RLIMIT_NOFILE, (3, 3))
    clients.one_by_one(5)
    clients.burst(10)
    assert sorted(clients.counts()) == [0, 16]


def test_maxclients_is_exact_across_workers(pool) -> None:
    clients = pool(workers=3, extra=("--maxclients", "10"))
    clients.one_by_one(9)
    for _ in range(5):
        with clients.server.client() as refused:
            assert refused.read_to_end() == b"-ERR max number of clients reached\r\n"


def test_spreading_survives_a_new_port_and_deleted_doorbells(pool) -> None:
    clients = pool(workers=3)
    clients.server.port = free_port()
    assert clients.admin.call("CONFIG", "SET", "port", clients.server.port) == b"+OK\r\n"
    clients.burst(29)
    assert is_even(clients.counts())

    bells = doorbells(clients.workers())
    assert len(bells) == 3
    for bell in bells:
        bell.unlink()
    until(lambda: clients.burst(3) and all(bell.exists() for bell in bells), 10)


def doorbells(workers) -> list[Path]:
    inodes = {
        os.readlink(path) for one in workers for path in Path(f"/proc/{one['pid']}/fd").iterdir()
    }
    sockets = (line.split() for line in Path("/proc/net/unix").read_text().splitlines())
    return [
        Path(fields[-1])
        for fields in sockets
        if fields[-1].endswith(".bell") and f"socket:[{fields[6]}]" in inodes
    ]
