"""How workers that share a listening socket balance new connections among themselves.

The workers run in a seeded random order, with a fake clock.
"""

from __future__ import annotations

import contextlib
import random
import socket
import tempfile
from functools import partial
from unittest.mock import Mock

import pytest

from actors.ipc.accept_board import OPEN, AcceptBoard
from sessions.net.balancer import CHURN_GAP_NS_MAX, CHURN_SLACK_MAX, PATIENCE_NS, Balancer
from tests.support.rig import Rig

WORKERS = 4


class Server:
    def __init__(self, family: int, stack: contextlib.ExitStack) -> None:
        self.stack = stack
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        address = f"{directory}/s" if family == socket.AF_UNIX else ("127.0.0.1", 0)
        self.listener = stack.enter_context(
            socket.create_server(address, family=family, backlog=500)
        )
        self.listener.setblocking(False)
        self.board, self.loads, self.now_ns = AcceptBoard(), [0] * WORKERS, 10**12
        self.timers: list[list] = [[] for _ in range(WORKERS)]
        self.reactors = [Rig(1).reactor for _ in range(WORKERS)]
        self.balancers = []
        for index, reactor in enumerate(self.reactors):
            loop = Mock(call_later=partial(self._call_later, index))
            balancer = Balancer(
                index, self.board, self.loads.copy, directory, reactor, loop, lambda: self.now_ns
            )
            stack.callback(balancer.close)
            self.balancers.append(balancer)

    def _call_later(self, index: int, seconds: float, callback) -> Mock:
        timer = (self.now_ns + seconds * 1e9, callback)
        self.timers[index].append(timer)
        return Mock(cancel=lambda: self.timers[index].remove(timer))

    def _take(self, index: int, connection: socket.socket, peer: object) -> None:
        self.loads[index] += 1
        connection.close()

    def start(self, *workers: int) -> None:
        for index in workers or range(WORKERS):
            self.balancers[index].listen({self.listener: partial(self._take, index)})

    def connect(self, count: int) -> None:
        for _ in range(count):
            client = self.stack.enter_context(socket.socket(self.listener.family))
            client.connect(self.listener.getsockname())

    def run(self, *workers: int, rounds: int = 1) -> None:
        for index in [*(workers or range(WORKERS))] * rounds:
            self.reactors[index].tick()
            for timer in [one for one in self.timers[index] if one[0] <= self.now_ns]:
                self.timers[index].remove(timer)
                timer[1]()


@pytest.fixture
def server(request):
    with contextlib.ExitStack() as stack:
        yield Server(getattr(request, "param", socket.AF_INET), stack)


@pytest.mark.parametrize("seed", range(10))
def test_any_schedule_ends_like_least_connections(server: Server, seed: int) -> None:
    rng = random.Random(seed)
    server.start()
    server.loads[:] = [rng.randrange(20) for _ in range(WORKERS)]
    model = list(server.loads)
    for _ in range(15):
        count = rng.choice((1, 1, 2, 30))
        server.connect(count)
        for _ in range(count):
            model[model.index(min(model))] += 1
        server.run(*rng.choices(range(WORKERS), k=rng.randrange(1, 4)))
    server.run(rounds=20)
    assert sorted(server.loads) == sorted(model)


@pytest.mark.parametrize(
    ("server", "rounds"), [(socket.AF_INET, 3), (socket.AF_UNIX, 30)], indirect=["server"]
)
def test_a_burst_is_accepted_in_batches(server: Server, rounds: int) -> None:
    server.start()
    server.connect(400)
    server.run(rounds=rounds)
    assert sum(server.loads) == 400
    assert max(server.loads) <= 110


def test_a_silent_worker_delays_connections_only_once(server: Server) -> None:
    server.start()
    server.loads[:] = [0, 5, 5, 5]
    server.connect(1)
    server.run(1, 2, 3, rounds=2)
    assert server.loads == [0, 5, 5, 5]
    server.now_ns += PATIENCE_NS[OPEN]
    server.run(1, 2, 3)
    server.connect(2)
    server.run(1, 2, 3, rounds=2)
    assert server.loads == [0, 6, 6, 6]
    server.run(0)
    server.connect(6)
    server.run(3, 2, 1, 0)
    assert server.loads == [6, 6, 6, 6]


def test_the_first_worker_to_start_leaves_the_others_their_share(server: Server) -> None:
    """Clients that connected before the workers started are spread evenly over the workers.

    The first worker to start must not accept them all. Clients queue up like this after an upgrade.
    """
    server.board.expect(WORKERS)
    server.connect(40)
    for index in range(WORKERS):
        server.start(index)
        server.run(*range(index + 1), rounds=2)
        server.now_ns += 2 * PATIENCE_NS[OPEN]
    assert server.loads == [10] * WORKERS


def churn(server: Server) -> None:
    """Open and close 20 waves of 12 connections, and check that all of them are accepted."""
    for _ in range(20):
        server.connect(12)
        server.run(rounds=3)
        assert sum(server.loads) == 12
        server.loads[:] = [0] * WORKERS


def test_churn_buys_a_bounded_lead_that_long_lived_connections_even_out(server: Server) -> None:
    server.start()
    churn(server)
    for _ in range(40):
        server.connect(1)
        server.run(rounds=2)
        assert max(server.loads) - min(server.loads) <= CHURN_SLACK_MAX
    assert server.loads == [10] * WORKERS


@pytest.mark.parametrize(("pause_ns", "lead"), [(0, CHURN_SLACK_MAX), (2 * CHURN_GAP_NS_MAX, 1)])
def test_placement_is_exact_again_when_churn_ends(server: Server, pause_ns: int, lead: int) -> None:
    server.start()
    churn(server)
    server.now_ns += pause_ns
    server.connect(WORKERS)
    server.run(0, rounds=2)
    assert server.loads[0] == lead


def test_a_worker_that_stops_listening_is_not_waited_for(server: Server) -> None:
    server.start()
    server.loads[:] = [0, 5, 6, 7]
    server.connect(1)
    server.run(1, rounds=2)
    server.balancers[0].listen({})
    server.run(1)
    assert server.loads == [0, 6, 6, 7]
