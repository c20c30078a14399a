"""Startup time, and the CPU and memory usage of an idle server.

The limits for the timings are in bench/limits.py.
"""

from __future__ import annotations

import contextlib
import statistics
import time
from collections.abc import Callable

import pytest

from tests.support import processes, timings
from tests.support.servers import Configuration, ServerError, Shardis
from tests.support.soak import scaled

pytestmark = [pytest.mark.extended, pytest.mark.fresh_interpreter]
STARTS = scaled(1, 5)
IDLE_SECONDS = scaled(0.5, 10.0)
PSS_BYTES_MAX = 120 << 20


@pytest.mark.timed
def test_it_stops_cleanly_right_after_the_first_pong() -> None:
    seconds = []
    for _ in range(STARTS):
        server = Shardis(Configuration(shards=1, workers=1))
        server.start()
        seconds.append(server.seconds_to_pong)
        server.stop()
    timings.record("start to first PONG, s", statistics.median(seconds))


@pytest.mark.timed
def test_an_idle_server_does_not_spin(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=1, workers=1)
    with server.client() as client:
        assert client.call("PING") == b"+PONG\r\n"
        time.sleep(0.5)  # let startup work finish
        pids = server.pids()
        before, started = processes.cpu_seconds(pids), time.monotonic()
        time.sleep(IDLE_SECONDS)
        cores = (processes.cpu_seconds(pids) - before) / (time.monotonic() - started)
    timings.record("idle CPU, cores", cores)
    assert cores < 0.5, "a process is busy-waiting"


def test_the_process_tree_is_small(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=1, workers=1)
    pids = server.pids()
    pss = processes.memory_bytes(pids, "Pss")
    print(f"PSS of {len(pids)} processes: {pss / (1 << 20):.1f} MiB")
    assert 0 < pss < PSS_BYTES_MAX


def test_a_port_in_use_is_an_error_at_start(own_server: Callable[..., Shardis]) -> None:
    first = own_server()
    second = Shardis()
    second.port = first.port
    with contextlib.suppress(ServerError):
        second.start()  # the first server may answer the readiness PING
    try:
        assert second.process is not None
        assert second.process.wait(10) != 0
    finally:
        second.kill()
    with first.client() as client:
        assert client.call("PING") == b"+PONG\r\n"


def test_sigint_ends_it_cleanly_too(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=2, workers=2)
    pids = server.pids()
    assert server.process is not None
    server.process.send_signal(2)
    assert server.process.wait(15) == 0
    assert processes.wait_gone(pids, 2.0) == []


def test_cluster_member_without_cluster_mode_warns(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=1, workers=1, extra=("--cluster-member", "server"))
    assert "Ignoring 'cluster-member server'" in server.log()
