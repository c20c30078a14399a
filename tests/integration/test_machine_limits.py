"""The server under resource limits, such as too few file descriptors."""

from __future__ import annotations

import contextlib
import os
import resource
import time
from collections.abc import Callable

import pytest

from actors.system.descriptors import reserved_descriptors, router_descriptors
from tests.support.patience import attempts
from tests.support.resp_client import RespClient
from tests.support.servers import Shardis

pytestmark = pytest.mark.extended

TOO_MANY = b"-ERR max number of clients reached\r\n"


def processor_seconds(pid: int) -> float:
    with open(f"/proc/{pid}/stat") as file:
        fields = file.read().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@pytest.mark.usefixtures("ours_only")
def test_a_worker_without_descriptors_refuses_clients_and_does_not_spin(
    own_server: Callable[..., Shardis],
) -> None:
    """Regression: with no descriptors left, new clients hung and the worker used 100% CPU."""
    server = own_server(shards=1, workers=1)
    worker = server.worker_pids()[0]
    with contextlib.ExitStack() as stack, server.client() as client:
        assert client.call("PING") == b"+PONG\r\n"  # so that `taken` includes this connection
        taken = len(os.listdir(f"/proc/{worker}/fd"))
        resource.prlimit(worker, resource.RLIMIT_NOFILE, (taken + 3, taken + 3))
        for _ in range(3):
            assert stack.enter_context(server.client()).call("PING") == b"+PONG\r\n"
        for _ in range(5):
            refused = stack.enter_context(RespClient(server.port))
            assert refused.read_to_end(5.0) == TOO_MANY
        before = processor_seconds(worker)
        time.sleep(0.5)
        assert processor_seconds(worker) - before < 0.3
        assert client.call("SET", "k", "v") == b"+OK\r\n"
    with contextlib.ExitStack() as stack:
        # The descriptors of closed connections are available again.
        for _ in attempts(5, pause_seconds=0.05):
            with RespClient(server.port) as again, contextlib.suppress(ConnectionError):
                if again.call("PING") == b"+PONG\r\n":
                    break


@pytest.mark.usefixtures("ours_only")
@pytest.mark.parametrize(
    "extra", [(), ("--cluster-enabled", "yes"), ("--zeromq-io-threads", "yes")]
)
def test_no_process_has_more_files_open_than_are_reserved(
    own_server: Callable[..., Shardis], extra: tuple[str, ...]
) -> None:
    shards, workers = 8, 6
    server = own_server(shards=shards, workers=workers, extra=extra)
    clients = 4 * workers  # so that every worker has clients and opens all its links to the shards
    with contextlib.ExitStack() as stack:
        for _ in range(clients):
            client = stack.enter_context(server.client())
            for key in range(4 * shards):
                assert client.call("SET", f"{key}", b"x" * 100_000) == b"+OK\r\n"
        settings = {
            **{"shards": shards, "io-workers": workers, "port": 1, "tls-port": 0},
            **{"bind": "127.0.0.1", "cluster-enabled": "--cluster-enabled" in extra},
        }
        reserved = reserved_descriptors(settings)
        for pid in (*server.shard_pids().values(), *server.worker_pids().values()):
            assert len(os.listdir(f"/proc/{pid}/fd")) <= clients + reserved
        assert len(os.listdir(f"/proc/{server.pid}/fd")) <= router_descriptors(settings)


@pytest.mark.usefixtures("ours_only")
def test_there_can_be_more_than_256_databases(own_server: Callable[..., Shardis]) -> None:
    """Regression: `databases 257` passed validation, and then startup failed with a traceback."""
    server = own_server(shards=2, extra=("--databases", "1000"))
    with server.client() as client:
        assert client.call("SELECT", 999) == b"+OK\r\n"
        assert client.call("SET", "k", "v") == b"+OK\r\n"
        assert client.call("SWAPDB", 999, 256) == b"+OK\r\n"
        assert client.call("SELECT", 256) == b"+OK\r\n"
        assert client.call("GET", "k") == b"$1\r\nv\r\n"
        assert client.call("SELECT", 1000) == b"-ERR DB index is out of range\r\n"
