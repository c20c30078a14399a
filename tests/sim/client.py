"""A simulated client that sends random pipelines in random pieces and checks every reply."""

from __future__ import annotations

from collections import deque
from random import Random
from typing import TYPE_CHECKING, Any

from tests.sim.model import LOADING, Model, Request
from tests.sim.requests import Requests

if TYPE_CHECKING:
    from tests.sim.world import SimWorker, World


class Client:
    """A connection that sends `quota` random commands on its own keys, and checks the replies.

    There is no socket: the server's session calls `flush_session` and `close_session` directly.
    """

    def __init__(self, world: World, worker: SimWorker, number: int, quota: int) -> None:
        self.world = world
        self.worker = worker
        self.random: Random = world.random
        self.name = f"client{number}"
        self.requests = Requests(self.random, b"c%d" % number, world.options.tags)
        self.model = Model(world.deaths_of)
        self.quota = quota
        self.waiting: deque[Request] = deque()  # generated, and not yet answered
        # Pieces of the pipeline, each with the requests whose last byte it contains.
        self.unsent: deque[tuple[bytes, list[Request]]] = deque()
        self.received = bytearray()
        self.closed = False
        self.abandoned: list[Request] = []  # unanswered when it hung up
        self.answered = 0
        self.session: Any = worker.host.dispatcher.open_session(number + 1)  # ID 0 is internal
        self.session.driver = self
        self.sending = False
        self.was_refused = False  # one of its writes has got LOADING
        self.expected: dict[bytes, object] | None = None

    # The session's driver

    def flush_session(self, session: Any) -> None:
        output = session.take_output()
        if output:
            self.received += output
            self.check()

    def close_session(self, session: Any) -> None:
        """Handle a disconnect by the server, and fail the test unless a shard crash explains it."""
        session.closed_by_driver()
        self.world.note(f"{self.name} is disconnected")
        # A crash explains it if it interrupted the commit of a batch with this client's request, or
        # if it may have lost a write or a large reply that the client was waiting for.
        if session not in self.worker.host.lost_batches and not any(
            (request.writes or request.large) and self.world.shard_was_down(self, request)
            for request in self.waiting
            if request.sent_us is not None
        ):
            self.world.fail(f"{self.name} was disconnected for no reason")
        self.gone()

    def gone(self) -> None:
        self.closed = True
        for request in self.waiting:
            if request.sent_us is not None:
                self.model.may_have_run(request)
        self.waiting.clear()
        self.unsent.clear()
        self.world.replace(self)

    # The client

    def start(self) -> None:
        if self.closed or self.quota <= 0:
            return
        batch = [self.requests.next() for _ in range(min(self.quota, self.random.randint(1, 24)))]
        self.quota -= len(batch)
        data = b"".join(request.raw for request in batch)
        ends = []
        end = 0
        for request in batch:
            end += len(request.raw)
            ends.append((end, request))
        pieces = 1 if self.random.random() < 0.5 else self.random.randint(1, 6)
        cuts = sorted({self.random.randrange(1, len(data) + 1) for _ in range(pieces - 1)})
        start = 0
        for cut in [*[cut for cut in cuts if cut < len(data)], len(data)]:
            done = [request for end, request in ends if start < end <= cut]
            self.unsent.append((data[start:cut], done))
            start = cut
        self.waiting.extend(batch)
        if not self.sending:
            self.sending = True
            self.world.clock.after(self.random.randrange(300), self.send)

    def send(self) -> None:
        """Deliver the next piece of the pipeline to the worker."""
        self.sending = False
        if self.closed or not self.unsent:
            return
        data, done = self.unsent.popleft()
        for request in done:
            request.sent_us = self.world.clock.now_us
            self.world.note(f"{self.name} sends {request.text}")
        self.session.push(data)
        self.worker.wake()
        if self.unsent and not self.closed:
            self.sending = True
            self.world.clock.after(self.random.randrange(2000), self.send)
        elif self.quota and self.random.random() < 0.3:
            self.world.clock.after(self.random.randrange(1000), self.start)

    def hang_up(self) -> None:
        if not self.closed:
            self.world.note(f"{self.name} hangs up")
            self.abandoned = [one for one in self.waiting if one.sent_us is not None]
            self.session.closed_by_driver()
            self.gone()

    def may_be_refused(self, request: Request) -> bool:
        """After a refused write, a client's other writes are refused while any shard is down.

        Its reads then form bundles by themselves, which fail as a whole if a shard dies meanwhile.
        """
        sent_us = request.sent_us
        for (worker, _), outages in self.world.outages.items() if self.was_refused else ():
            for start, end in outages if worker == self.worker.index else ():
                if start >= sent_us or (request.writes and (end is None or end >= sent_us)):
                    return True
        return self.world.shard_was_down(self, request)

    def check(self) -> None:
        """Consume the complete replies received so far, and fail the run on an unexpected one.

        `self.model` tracks this client's keys, and lists the valid replies to each request.
        """
        while self.received:
            if not self.waiting or self.waiting[0].sent_us is None:
                self.world.fail(f"{self.name} got {bytes(self.received[:80])!r} unasked")
            request = self.waiting[0]
            outcomes = self.model.outcomes(request)
            head = bytes(self.received[: max(map(len, [*outcomes, LOADING]))])
            reply = next((reply for reply in outcomes if head.startswith(reply)), None)
            if reply is not None:
                self.model.settle(outcomes[reply])
            elif head.startswith(LOADING) and self.may_be_refused(request):
                reply = LOADING
                self.was_refused |= request.writes
            elif any(one.startswith(head) for one in [*outcomes, LOADING]):
                return  # the reply is incomplete
            else:
                wanted = " or ".join(repr(one[:60]) for one in outcomes)
                self.world.fail(
                    f"{self.name}: {request.text} was answered {head[:80]!r} instead of {wanted}"
                )
            self.world.note(f"{self.name} gets {reply[:40]!r} for {request.text}")
            del self.received[: len(reply)]
            self.waiting.popleft()
            self.answered += 1
        if not self.waiting and self.quota:
            self.world.clock.after(self.random.randrange(500), self.start)
