"""The memory cost of idle clients, and the latency of other clients while a shard is busy."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack

import pytest

from tests.support import processes, timings
from tests.support.memory_peak import HEAP
from tests.support.prober import latencies
from tests.support.servers import Configuration, ServerPool, Shardis
from tests.support.soak import scaled

pytestmark = [
    pytest.mark.extended,
    pytest.mark.usefixtures("ours_only"),
    pytest.mark.fresh_interpreter,
]
BYTES_EACH_MAX = 20 << 10
SETTLED_SECONDS = 20.0
TLS_BYTES_EACH_MAX = 80 << 10
"""OpenSSL's per-connection state is several times as large as the server's own."""


def bytes_each(server: Shardis, count: int, most: int, *, used: bool) -> float:
    """Connect `count` idle clients, and return the server's memory growth per client, in bytes.

    With `used`, each client sends a pipeline before it goes idle. Wait up to SETTLED_SECONDS for
    the result to fall below `most`.
    """
    with server.client(timeout=60.0) as client:
        client.call("SET", "k", b"v" * 1000)
    warm = [server.client(timeout=60.0) for _ in range(50)]
    for client in warm:
        client.call("PING")
        client.close()
    time.sleep(1.0)
    pids = server.pids()
    before = processes.memory_bytes(pids, HEAP)
    with ExitStack() as stack:
        for number in range(count):
            client = stack.enter_context(server.client(timeout=60.0))
            assert client.call("CLIENT", "SETNAME", f"client-{number}") == b"+OK\r\n"
            if used:
                client.pipeline([("GET", "k")] * 60)
        # The server frees an idle client's buffers only after a delay.
        deadline = time.monotonic() + SETTLED_SECONDS
        while (after := processes.memory_bytes(pids, HEAP)) >= before + count * most:
            if time.monotonic() > deadline:
                break
            time.sleep(0.2)
        assert f"connected_clients:{count + 1}\r" in server.info("clients")
    each = (after - before) / count
    print(f"{count} idle clients ({server.configuration}): {each / 1024:.1f} KiB each")
    return each


@pytest.mark.parametrize("used", [False, True], ids=["new", "used"])
def test_an_idle_client_is_cheap(own_server: Callable[..., Shardis], used: bool) -> None:
    server = own_server(shards=1, workers=2)
    assert bytes_each(server, 800, BYTES_EACH_MAX, used=used) < BYTES_EACH_MAX


@pytest.mark.slow
def test_an_idle_tls_client_is_affordable(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=1, workers=2, transport="tls")
    assert bytes_each(server, 300, TLS_BYTES_EACH_MAX, used=False) < TLS_BYTES_EACH_MAX


@pytest.mark.slow
@pytest.mark.parametrize("used", [False, True], ids=["new", "used"])
def test_ten_thousand_idle_clients(own_server: Callable[..., Shardis], used: bool) -> None:
    server = own_server(shards=1, workers=2, extra=("--maxclients", "11000"))
    assert bytes_each(server, 10_000, BYTES_EACH_MAX, used=used) < BYTES_EACH_MAX


@pytest.mark.timed
def test_ping_is_answered_while_a_shard_sleeps(server_pool: ServerPool) -> None:
    server = server_pool.get(Configuration(shards=2, workers=1))
    with server.client(timeout=30.0) as sleeper, latencies(server.port, "") as seconds:
        assert sleeper.call("DEBUG", "SLEEP", scaled("0.2", "2")) == b"+OK\r\n"
    timings.record("PING while a shard sleeps, p99 s", seconds.p99)
    with processes.stopped(server.shard_pids()[0]), server.client() as client:
        assert client.call("PING") == b"+PONG\r\n"
