"""Tests that freed memory is returned to the OS, and that used_memory_rss is accurate."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.patience import until
from tests.support.resp_client import bulk
from tests.support.servers import Shardis

MIB = 1 << 20

pytestmark = [
    pytest.mark.extended,
    pytest.mark.usefixtures("ours_only"),
    pytest.mark.fresh_interpreter,
]
without_asan = pytest.mark.skipif(
    "asan" in os.environ.get("LD_PRELOAD", ""), reason="sanitizers take their own time and memory"
)


def kernel_bytes(server: Shardis, field: str) -> int:
    text = "".join(Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in server.pids())
    return sum(int(kib) << 10 for kib in re.findall(rf"^{field}: +(\d+)", text, re.MULTILINE))


@without_asan
@pytest.mark.parametrize("mode", ["SYNC", "ASYNC"])
def test_flushed_memory_is_returned_and_live_keys_are_intact(
    own_server: Callable[..., Shardis], mode: str
) -> None:
    server = own_server(shards=2, workers=2, extra=("--appendonly", "yes"))
    kept = {f"kept{n}": bytes([n + 1]) * 9000 for n in range(40)}
    with server.client() as client, server.client() as other:
        other.call("SELECT", 1)
        idle = kernel_bytes(server, "Anonymous")
        for key, value in kept.items():  # scattered through the heap
            client.call("DEBUG", "POPULATE", 2000, key, 1000)
            other.call("SET", key, value)
        assert kernel_bytes(server, "Anonymous") > idle + 70 * MIB
        client.call("FLUSHDB", mode)
        until(lambda: kernel_bytes(server, "Anonymous") < idle + 25 * MIB, 30)
        assert other.pipeline(["GET", key] for key in kept) == [*map(bulk, kept.values())]


@without_asan
def test_gaps_between_live_keys_are_returned(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=2, workers=1)
    with server.client(60) as client:
        idle = kernel_bytes(server, "Anonymous")
        for first in range(0, 20_000, 100):
            client.pipeline(
                command
                for n in range(first, first + 100)
                for command in (
                    ("SELECT", 1),
                    ("SET", n, "x" * 99, "EX", 9999) if n % 2 else ("RPUSH", n, "x" * 99),
                    ("SELECT", 0),
                    ("SET", n, "x" * 3000),
                )
            )
        assert kernel_bytes(server, "Anonymous") > idle + 55 * MIB
        client.call("FLUSHDB")  # leaves a key on every page
        digest = client.call("DEBUG", "DIGEST")
        until(lambda: kernel_bytes(server, "Anonymous") < idle + 30 * MIB, 120)
        assert client.call("DEBUG", "DIGEST") == digest


def test_used_memory_rss_counts_shared_pages_once(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=4, workers=2)
    (reported,) = re.findall(r"used_memory_rss:(\d+)", server.info("memory"))
    assert int(reported) == pytest.approx(kernel_bytes(server, "Pss"), rel=0.3)
