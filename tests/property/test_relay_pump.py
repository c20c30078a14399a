"""`Pump`, which relays bytes between sockets, delivers them all in order with bounded buffers."""

from __future__ import annotations

import contextlib
import socket
from random import Random

import pytest

from router.worker.primary_port.pump import Pump


@pytest.fixture
def relay():
    closed = []
    pump = Pump(lambda: closed.append(True))
    (client, near), (far, server) = socket.socketpair(), socket.socketpair()
    for one in (client, near, far, server):
        one.setblocking(False)
    for one in (near, far):
        one.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8192)
    pump.add(near, far)
    with client, server:
        yield pump, client, server
    run(pump)
    assert (len(pump), closed) == (0, [True])


def run(pump):
    for _ in range(10):
        pump.tick()
        pump.check()


@pytest.mark.parametrize("seed", range(5))
def test_random_traffic_arrives_intact(relay, seed):
    (pump, *ends), rng = relay, Random(seed)
    sent, received = [bytearray(), bytearray()], [bytearray(), bytearray()]
    for step in range(2000):
        side, size = rng.randrange(2), rng.choice((1, 100, 131_071, 131_072, 131_073))
        with contextlib.suppress(BlockingIOError):
            if step < 300 and rng.random() < 0.5:
                data = rng.randbytes(size)
                sent[side] += data[: ends[side].send(data)]
            else:
                received[1 - side] += ends[side].recv(size)
        pump.tick()
        pump.check()
    assert received == sent


@pytest.mark.parametrize("side", [1, 2])
def test_a_peer_that_does_not_read_stops_the_sender(relay, side):
    total = 0
    for _ in range(200):
        with contextlib.suppress(BlockingIOError):
            total += relay[side].send(bytes(65_536))
        run(relay[0])
    assert total < relay[side].getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) + 2 * 131_072


@pytest.mark.parametrize("drains", [False, True])
def test_replies_in_flight_outlast_the_end_of_the_requests(relay, drains):
    pump, client, server = relay
    client.send(b"request")
    run(pump)
    if drains:
        pump.drain()
        client.send(b"late")
    else:
        client.shutdown(socket.SHUT_WR)
    run(pump)
    assert (server.recv(100), server.recv(100)) == (b"request", b"")
    server.send(b"reply")
    server.close()
    run(pump)
    assert client.recv(100) == b"reply"


def test_aborting_twice_closes_once(relay):
    pump, client, _ = relay
    pump.abort(pump.drain() * 2)
    assert client.recv(1) == b""
