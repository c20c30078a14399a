"""The budget for unsent output, on real TCP sockets."""

import contextlib
import random
import socket
import struct
from unittest.mock import Mock

import pytest

from sessions.net import connections
from tests.support.resp_client import bulk, encode
from tests.support.rig import Rig

KIB, MIB = 1 << 10, 1 << 20
SO_BUF_LOCK = 72
ALONE = Mock(connections={"tcp": 1})  # an Admission
SO_MEMINFO, NOTSENT_LOWAT = 55, 25
UNBUDGETED_BYTES = 128 * KIB  # what any socket accepts, with its last segment


class Reader:
    """A client that reads only when told to, and the output that it has yet to get."""

    def __init__(self, rig, stack):
        self.rig, self.expected = rig, bytearray()
        self.peer = stack.enter_context(socket.socket())
        self.peer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * KIB)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.peer.connect(listener.getsockname())
            self.ours = stack.enter_context(listener.accept()[0])
        for end in self.ours, self.peer:
            end.setblocking(False)
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.session = rig.reactor.adopt(self.ours.dup(), (self.ours.fileno(), "", ""))
        stack.callback(self.session.abort)

    def request(self, data):
        self.expected += bulk(data)
        self.session.push(encode("ECHO", data))
        self.rig.tick()

    def read(self):
        with contextlib.suppress(BlockingIOError):
            data = self.peer.recv(MIB)
            assert data
            assert self.expected.startswith(data)
            del self.expected[: len(data)]
        self.rig.tick()

    @property
    def socket_bytes(self):
        return struct.unpack("6I", self.ours.getsockopt(socket.SOL_SOCKET, SO_MEMINFO, 24))[5]

    @property
    def is_limited(self):
        return self.ours.getsockopt(socket.IPPROTO_TCP, NOTSENT_LOWAT) > 0


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.mark.parametrize("seed", range(4))
def test_sockets_stay_within_the_budget_and_lose_no_byte(stack, seed):
    rig, rng, size = Rig(), random.Random(seed), (1 + seed) * MIB
    rig.reactor.set_send_budget(size)
    readers, peak = [Reader(rig, stack) for _ in range(6)], 0
    for _ in range(300):
        reader, draw = rng.choice(readers), rng.random()
        if draw < 0.3:
            reader.request(rng.randbytes(rng.choice([10, 50_000, 900_000])))
        elif draw < 0.8:
            reader.read()
        elif draw < 0.97:
            rig.reactor.set_send_budget(rng.choice([size, size // 4]))
            rig.tick()
        else:
            reader.session.abort()
            readers[readers.index(reader)] = Reader(rig, stack)
        rig.reactor.send_budget.check()
        assert all(one.is_limited for one in readers)
        peak = max(peak, sum(one.socket_bytes for one in readers))
    assert size * 0.9 < peak < size + len(readers) * UNBUDGETED_BYTES
    for reader in readers:
        while reader.expected:
            reader.read()
        reader.session.abort()
    assert rig.reactor.send_budget.used == 0


@pytest.mark.parametrize("first_one", ["reads", "closes"])
def test_the_budget_passes_to_the_next_reader(stack, first_one):
    rig = Rig()
    first, second = Reader(rig, stack), Reader(rig, stack)
    rig.reactor.set_send_budget(MIB // 2)
    first.request(bytes(MIB))
    second.request(bytes(MIB))
    assert second.socket_bytes < UNBUDGETED_BYTES < first.socket_bytes
    if first_one == "closes":
        first.session.abort()
    while first_one == "reads" and first.expected:
        first.read()
    rig.reactor.set_send_budget(MIB // 2)
    rig.tick()
    assert second.socket_bytes > 2 * UNBUDGETED_BYTES


def test_at_exit_a_short_reply_goes_before_a_long_backlog(stack):
    rig = Rig()
    stalled, consumer = Reader(rig, stack), Reader(rig, stack)
    rig.reactor.set_send_budget(1)
    stalled.request(bytes(3 * MIB))
    consumer.request(bytes(MIB // 2))
    rig.reactor.flush_before_exit(MIB)
    consumer.session.abort()
    consumer.ours.close()
    while consumer.expected:
        consumer.read()


def test_sockets_are_limited_only_near_a_shortage(stack, monkeypatch):
    rig, pressure = Rig(), Mock(is_enforced=True, unit_bytes=8 * MIB, limit_bytes=0)
    monkeypatch.setattr(connections, "PRESSURE", pressure)
    monkeypatch.setattr(connections, "SWEEP_SECONDS_MIN", 0)
    owner = connections.Connections(rig.dispatcher, rig.reactor, ALONE, {}, Mock(), rig.tick)
    reader = Reader(rig, stack)
    for room_mb, budget_mb in (256, 0), (255, 127.5), (-5, 2), (319, 159.5), (320, 0), (256, 0):
        pressure.room_until.return_value = room_mb * MIB
        owner.sweep()
        assert rig.reactor.send_budget.size == budget_mb * MIB
        assert reader.is_limited == bool(budget_mb)


def test_receive_buffers_follow_the_memory_limit(stack, monkeypatch):
    def size(connection):
        return connection.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)

    def is_fixed(connection):
        return connection.getsockopt(socket.SOL_SOCKET, SO_BUF_LOCK) != 0

    def connect():
        stack.enter_context(socket.create_connection(listener.getsockname()))
        ours = stack.enter_context(listener.accept()[0])
        stack.callback(rig.reactor.adopt(ours.dup(), (ours.fileno(), "peer:1", "local:1")).abort)
        return ours

    rig, pressure = Rig(), Mock(is_enforced=True, unit_bytes=8 * MIB)
    pressure.room_until.return_value = 1000 * MIB
    monkeypatch.setattr(connections, "PRESSURE", pressure)
    monkeypatch.setattr(connections, "SWEEP_SECONDS_MIN", 0)
    owner = connections.Connections(rig.dispatcher, rig.reactor, ALONE, {}, Mock(), rig.tick)
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    owner.listeners, old = [listener], connect()
    # On loopback, an open connection keeps room for two segments of 64 KiB.
    for limit_mb, new_kb, old_kb in (768, 192, 192), (256, 64, 128), (128, 32, 128):
        pressure.limit_bytes = limit_mb * MIB
        owner.sweep()
        assert size(connect()) == new_kb * KIB
        assert size(old) == pytest.approx(old_kb * KIB, abs=KIB)
    assert is_fixed(old)
    pressure.is_enforced = False
    owner.sweep()
    assert not is_fixed(old)
    assert not is_fixed(connect())


@pytest.mark.parametrize(
    ("limit_mb", "machine_mb", "buffer_kb"),
    [(0, 4096, 0), (2044, 4096, 511), (2048, 4096, 0), (1020, 1024, 255), (1024, 1024, 0)],
)
def test_only_a_small_limit_bounds_the_receive_buffers(
    monkeypatch, limit_mb, machine_mb, buffer_kb
):
    monkeypatch.setattr(connections, "installed_bytes", lambda: machine_mb * MIB)
    monkeypatch.setattr(connections, "PRESSURE", Mock(limit_bytes=limit_mb * MIB))
    assert connections.receive_buffer_bytes(1) == buffer_kb * KIB


@pytest.mark.parametrize(
    ("clients", "buffer_kb"), [(0, 64), (256, 64), (257, 32), (512, 32), (513, 16), (10_000, 16)]
)
def test_many_clients_share_the_room_for_receive_buffers(monkeypatch, clients, buffer_kb):
    monkeypatch.setattr(connections, "PRESSURE", Mock(limit_bytes=256 * MIB))
    assert connections.receive_buffer_bytes(clients) == buffer_kb * KIB
