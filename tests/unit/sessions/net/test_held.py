"""Replies that are held until replicas confirm the write, over real sockets.

The test acts as the shards and the replicator.
"""

from __future__ import annotations

import contextlib
import random
import socket

import pytest

from actors.ipc.confirmations import Confirmations
from sessions.net.held import HeldReplies
from tests.support.polling import is_readable
from tests.support.resp_client import encode
from tests.support.rig import Rig, reply_to

FOREVER = 1 << 60


class Primary(Rig):
    def __init__(self):
        super().__init__(1)
        self.now_us, self.nudges = 1, []
        self.board = Confirmations()
        self.board.clock = lambda: self.now_us
        self.held = HeldReplies(self.board, 3, self.dispatcher, int, lambda: self.nudges.append(1))
        self.reactor.held = self.held
        self.held.turn_on()
        self.confirm()
        self.peer, ours = socket.socketpair()
        self.peer.setblocking(False)
        ours.setblocking(False)
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        self.session = self.reactor.adopt(ours, (1, "", ""))

    def confirm(self, written=None):
        self.board.confirm(self.board.written if written is None else written, FOREVER)
        self.held.release()
        self.tick()

    def write(self, reply):
        """Run a SET that the shard answers with `reply`. Return the number of writes so far.

        Pass that number to `confirm` to release the reply to the client.
        """
        self.peer.sendall(encode("SET", "k", "v"))
        self.tick()
        (run,) = self.shards[0].runs()
        self.board.note_uncounted()
        self.shards[0].answer(reply_to(run, reply))
        self.tick()
        return self.board.written

    def read(self):
        data = b""
        with contextlib.suppress(BlockingIOError):
            while piece := self.peer.recv(1 << 20):
                data += piece
                self.tick()
        self.held.check()
        return data


@pytest.fixture
def rig():
    rig = Primary()
    with rig.peer:
        yield rig
    rig.session.abort()


@pytest.mark.parametrize("seed", range(5))
def test_exactly_the_confirmed_prefix_is_sent(rig, seed):
    draws, unsent, expected, received = random.Random(seed), [], b"", b""
    for number in range(100):
        reply = b"+%b\r\n" % (b"%d" % number * draws.choice([1, 1, 1, 9000]))
        unsent.append((rig.write(reply), reply))
        if draws.random() < 0.3:
            rig.peer.sendall(encode("PING"))
            rig.tick()
            unsent[-1] = unsent[-1][0], reply + b"+PONG\r\n"
        if draws.random() < 0.4:
            count = draws.randint(1, len(unsent))
            rig.confirm(unsent[count - 1][0])
            expected += b"".join(data for _, data in unsent[:count])
            del unsent[:count]
        if draws.random() < 0.5:
            received += rig.read()
            assert expected.startswith(received)
    rig.confirm()
    assert received + rig.read() == expected + b"".join(data for _, data in unsent)
    assert (rig.held.bytes, rig.held.clients, rig.held.is_empty) == (0, 0, True)


def test_held_output_does_not_wake_the_reactor_but_asks_for_a_wake_up(rig):
    rig.board.request_nudge(True)
    rig.write(b"+OK\r\n")
    rig.write(b"+OK\r\n")
    assert not is_readable(rig.reactor.fileno())
    assert (rig.held.clients, rig.held.bytes, rig.nudges) == (1, 10, [1])
    assert [rig.board.take_waiting(worker) for worker in (2, 3, 3)] == [False, True, False]


@pytest.mark.parametrize("limit", ["session_bytes_max", "bytes_max"])
def test_above_a_limit_input_waits(rig, limit):
    setattr(rig.held, limit, 5)
    rig.write(b"+OK\r\n")
    rig.write(b"+OK\r\n")
    rig.peer.sendall(encode("GET", "k"))
    rig.tick()
    assert rig.shards[0].runs() == []
    rig.confirm()
    rig.tick()
    assert len(rig.shards[0].runs()) == 1
    assert rig.read() == b"+OK\r\n" * 2


def test_the_timeout_closes_the_connection_without_the_reply(rig):
    rig.write(b"+OK\r\n")
    rig.now_us += 99
    assert rig.held.expire(100) == 0
    rig.now_us += 1
    assert rig.held.expire(100) == 1
    assert rig.peer.recv(10) == b""


def test_a_half_closed_client_gets_its_held_reply(rig):
    rig.write(b"+OK\r\n")
    rig.peer.shutdown(socket.SHUT_WR)
    rig.tick()
    assert (rig.read(), rig.session.closed) == (b"", False)
    rig.confirm()
    assert (rig.read(), rig.session.closed) == (b"+OK\r\n", True)


def test_a_reply_from_an_earlier_generation_is_not_sent_however_late_it_arrives(rig):
    rig.peer.sendall(encode("SET", "k", "v"))
    rig.tick()
    (run,) = rig.shards[0].runs()
    rig.board.end_generation()
    rig.board.confirm(rig.board.written, FOREVER)
    rig.shards[0].answer(reply_to(run, b"+OK\r\n"))
    rig.tick()
    rig.confirm()
    assert rig.peer.recv(10) == b""
