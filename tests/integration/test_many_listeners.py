"""Tests pub/sub and CLIENT TRACKING at scale.

The cases are 10,000 subscribers, subscribers that do not read, and 100,000 tracked keys.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack

import pytest

from tests.support import processes, timings
from tests.support.audience import audience, publish
from tests.support.resp_client import encode, parse
from tests.support.servers import Shardis

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ours_only")]
SUBSCRIBERS = 10_000
MESSAGES = 10_000
PER_SECOND = 1000.0
MIB = 1 << 20
SILENT = 50
GROWN_BYTES_MAX = 64 * MIB
CLIENTS = 100
KEYS_EACH = 1000


@pytest.mark.parametrize(("shards", "workers"), [(1, 1), (2, 2)])
@pytest.mark.timed
def test_ten_thousand_hear_every_message_once_and_in_order(
    shards: int, workers: int, own_server: Callable[..., Shardis]
) -> None:
    server = own_server(shards=shards, workers=workers, extra=("--maxclients", "11000"))
    with audience(server.port, SUBSCRIBERS, MESSAGES) as heard:
        seconds = publish(server.port, SUBSCRIBERS, MESSAGES, PER_SECOND)
        print(f"PUBLISH to {SUBSCRIBERS} ({server.configuration}): {seconds}")
    assert heard.complete == SUBSCRIBERS
    timings.record("PUBLISH to 10,000 subscribers, p99 s", seconds.p99)


def test_who_does_not_read_costs_no_more_than_the_limit(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=1, workers=1)
    message = b"x" * 10_000
    with ExitStack() as stack:
        client = stack.enter_context(server.client())
        client.call("CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0")
        for _ in range(SILENT):
            stack.enter_context(server.client()).call("SUBSCRIBE", "news")
        pids = server.pids()
        before = {pid: processes.reset_peak(pid) for pid in pids}
        published = 0
        while (reply := client.call("PUBLISH", "news", message)) != b":0\r\n":
            assert reply.startswith(b":")
            published += len(message)
            assert published < 100 * MIB, "still connected"
        grown = sum(processes.peak_bytes(pid) - before[pid] for pid in pids)
    print(f"{SILENT} closed after {published / MIB:.0f} MiB each; grown by {grown / MIB:.0f} MiB")
    assert grown < SILENT * MIB + GROWN_BYTES_MAX


@pytest.mark.parametrize("shards", [1, 3])
def test_a_hundred_thousand_tracked_keys_are_told_of(
    shards: int, own_server: Callable[..., Shardis]
) -> None:
    server = own_server(shards=shards, workers=2)
    with ExitStack() as stack:
        writer = stack.enter_context(server.client(timeout=60.0))
        clients = [stack.enter_context(server.client(60.0, resp=3)) for _ in range(CLIENTS)]
        keys = [[f"key:{at}:{number}" for number in range(KEYS_EACH)] for at in range(CLIENTS)]
        for mine in keys:
            writer.pipeline([("SET", key, "1") for key in mine])
        before = used_memory(server)
        for client, mine in zip(clients, keys, strict=True):
            client.call("CLIENT", "TRACKING", "ON")
            client.pipeline([("GET", key) for key in mine])
        assert f"tracking_total_keys:{CLIENTS * KEYS_EACH}\r" in server.info()
        each = (used_memory(server) - before) / (CLIENTS * KEYS_EACH)
        print(f"{CLIENTS * KEYS_EACH} tracked keys ({server.configuration}): {each:.0f} bytes each")
        assert 0 < each < 500
        for mine in keys:
            writer.send(b"".join(encode("SET", key, "2") for key in mine))
            writer.read_replies(len(mine))
        for client, mine in zip(clients, keys, strict=True):
            told = [parse(client.read_reply(60.0)).value[1].value for _ in mine]
            assert sorted(key.value.decode() for one in told for key in one) == sorted(mine)
        assert all(client.is_quiet(0.0) for client in clients)
        assert "tracking_total_keys:0\r" in server.info()


def used_memory(server: Shardis) -> int:
    return int(server.info("memory").partition("used_memory:")[2].split("\r")[0])
