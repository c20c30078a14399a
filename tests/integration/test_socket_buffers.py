"""Socket buffers are limited, counted and freed. tests/kernel checks that under a real cgroup."""

from __future__ import annotations

import contextlib
import socket
import struct

import pytest

from tests.integration.test_client_memory import (
    CLUSTER,
    MIB,
    NOISE,
    OK,
    Start,
    evicted,
    subscribe,
    unsent_bytes,
)
from tests.support.memory_peak import charged_bytes
from tests.support.patience import until
from tests.support.replicas import call, info
from tests.support.resp_client import bulk, encode

pytestmark = [pytest.mark.usefixtures("ours_only"), pytest.mark.fresh_interpreter]
AMPLE = "--maxmemory-clients", "8mb"
STEP_ONE_BYTES = 60 * MIB  # of free memory, under any small limit
UNBUDGETED_BYTES = (16 + 64) << 10  # what any socket accepts, with the rest of its last segment


@pytest.mark.parametrize("limit", [150 * MIB, 180 * MIB], ids=["150mb", "180mb"])
def test_stalled_subscribers_leave_little_in_the_kernel(own_server: Start, limit: int) -> None:
    server = own_server(shards=1, workers=1, extra=("--memory-limit", str(limit)))
    message = NOISE[:50_000]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(subscribe(server)) for _ in range(200)]
        budget = (limit - STEP_ONE_BYTES - charged_bytes(server.pid)) // 2
        peak = 0
        for _ in range(40):  # 400 MB in all
            call(server, "PUBLISH", "c", message)
            peak = max(peak, unsent_bytes(server))
        until(lambda: int(info(server, "memory")["mem_held_clients"]) > unsent_bytes(server) > MIB)
        assert max(peak, unsent_bytes(server)) < budget + len(clients) * UNBUDGETED_BYTES
        assert clients[0].read_replies(40) == [encode("message", "c", message)] * 40


def test_the_output_in_unix_sockets_is_limited_and_counted(own_server: Start) -> None:
    server = own_server(shards=1, workers=1, transport="unix", extra=("--memory-limit", "150mb"))
    message = NOISE[:50_000]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(subscribe(server)) for _ in range(200)]
        for _ in range(10):
            call(server, "PUBLISH", "c", message)
        unread = sum(len(one.socket.recv(MIB, socket.MSG_PEEK)) for one in clients)
        assert MIB < unread < 20 * MIB  # 40 MB without a limit
        until(lambda: int(info(server, "memory")["mem_held_clients"]) > unread)
        assert clients[0].read_replies(10) == [encode("message", "c", message)] * 10


@pytest.mark.parametrize("limit", ["0", "512mb", "256mb"])
def test_paused_subscribers_cost_no_client_memory_while_their_sockets_fit(
    own_server: Start, limit: str
) -> None:
    server = own_server(shards=1, workers=1, extra=(*AMPLE, "--memory-limit", limit))
    message = NOISE[:50_000]
    with contextlib.ExitStack() as stack:
        for _ in range(800):
            stack.enter_context(server.client())
        clients = [stack.enter_context(subscribe(server)) for _ in range(50)]
        for _ in range(10):
            assert call(server, "PUBLISH", "c", message) == b":50\r\n"
        for client in clients:
            assert client.read_replies(10) == [encode("message", "c", message)] * 10
    assert evicted(server) == 0


@pytest.mark.parametrize("workers", [1, 2])
def test_idle_connections_do_not_cost_late_readers_their_replies(
    own_server: Start, workers: int
) -> None:
    server = own_server(shards=1, workers=workers, extra=("--memory-limit", "256mb"))
    assert call(server, "SET", "page", NOISE) == OK
    with contextlib.ExitStack() as stack:
        for _ in range(500):
            stack.enter_context(subscribe(server))  # exempt from `timeout`
        readers = [stack.enter_context(server.client()) for _ in range(20)]
        for reader in readers:
            reader.send(encode("GET", "page"))
        assert call(server, "CONFIG", "SET", "timeout", 1) == OK
        until(lambda: info(server, "clients")["connected_clients"] == "501")
        assert all(reader.read_reply() == bulk(NOISE) for reader in readers)


@pytest.mark.parametrize("on_shard_port", [False, True])
def test_a_reply_outlasts_the_shutdown_of_a_server_that_limits_sockets(
    own_server: Start, on_shard_port: bool
) -> None:
    extra = "--memory-limit", "256mb", *CLUSTER * on_shard_port
    server = own_server(shards=1, workers=1, extra=extra)
    node = server.node(0) if on_shard_port else server
    with contextlib.ExitStack() as stack:
        consumer = stack.enter_context(node.client())
        for _ in range(60):  # they use up the send budget
            stack.enter_context(subscribe(node))
        for _ in range(3):
            assert consumer.call("PUBLISH", "c", NOISE) == b":60\r\n"
        assert consumer.call("RPUSH", "jobs", NOISE) == b":1\r\n"
        consumer.send(encode("LPOP", "jobs"))
        until(lambda: call(server, "LLEN", "jobs") == b":0\r\n")
        assert unsent_bytes(node, consumer) < len(NOISE) // 2
        server.stop()
        assert consumer.read_reply() == bulk(NOISE)


def test_a_dropped_client_leaves_nothing_in_the_kernel(own_server: Start) -> None:
    server = own_server(shards=1, workers=1, extra=("--client-output-buffer-limit", "pubsub 0 0 0"))
    with subscribe(server), server.client(60) as writer:
        for _ in range(20):
            writer.call("PUBLISH", "c", NOISE)
        until(lambda: unsent_bytes(server) > 50_000)
        limit = max(charged_bytes(server.pid) + 8 * MIB, 100 * MIB)
        assert writer.call("CONFIG", "SET", "memory-limit", limit) == OK
        until(lambda: writer.call("PUBLISH", "c", NOISE) == b":0\r\n")
        until(lambda: evicted(server) == 1 and not unsent_bytes(server), 10)


@pytest.mark.parametrize("is_lowered", [False, True], ids=["at the start", "while connected"])
def test_a_small_receive_buffer_does_not_stall_a_local_writer(
    own_server: Start, is_lowered: bool
) -> None:
    """A window below the sender's segment size opens only after a timeout of 200 ms."""

    def segment_and_window() -> tuple[int, int]:
        """Return the sender's tcpi_snd_mss and tcpi_snd_wnd."""
        figures = client.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 232)
        return struct.unpack_from("I", figures, 16)[0], struct.unpack_from("I", figures, 228)[0]

    limit = "0" if is_lowered else "128mb"
    server = own_server(shards=1, workers=1, extra=("--memory-limit", limit))
    with server.client() as client:
        for _ in range(5):
            assert client.call("SET", "page", NOISE) == OK
        assert client.call("CONFIG", "SET", "memory-limit", "128mb") == OK

        def is_bounded() -> bool:
            assert client.call("SET", "page", NOISE) == OK
            return segment_and_window()[1] <= (128 if is_lowered else 32) << 10

        until(is_bounded)
        segment, window = segment_and_window()
        assert segment <= window
