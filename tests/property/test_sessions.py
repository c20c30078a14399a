"""Tests that a worker gives each client all its replies, complete and in command order.

The shards are fakes (tests/support/rig.py), so the test can make delivery as awkward as possible:

- Shards answer requests in any order, and split their replies at any byte.
- A large reply travels on a second connection, and may arrive before or after its header.
- Clients split their requests at any byte, and may disconnect at any time.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from tests.support.envelopes import PART_DONE, PART_PARKED, RUN_ATOMIC, RUN_BULK, Part, Run
from tests.support.resp_client import encode
from tests.support.rig import Client, Rig
from tests.support.soak import scaled

SHARDS = 2
CLIENTS_MAX = 3
SIZES = st.sampled_from([0, 1, 300, 20_000, 70_000])  # the last is large enough for the bulk link
STEPS = st.tuples(st.sampled_from(["echo", "set", "exec"]), SIZES, st.integers(0, SHARDS - 1))
CUTS = st.floats(0, 1)


@dataclass
class Answer:
    """The expected reply to a command.

    If several consecutive commands go to a shard together, the first one's Answer holds the replies
    to all of them.
    """

    pieces: list[bytes | None] = field(default_factory=list)  # None: still in flight
    rest: bytes = b""  # what the shard has not sent yet
    is_done: bool = False


@dataclass
class Talk:
    """The model of one client: the commands it has sent, and the replies it should get."""

    client: Client
    answers: list[Answer] = field(default_factory=list)
    calls: list[deque[tuple[bytes, Answer]]] = field(
        default_factory=lambda: [deque() for _ in range(SHARDS)]
    )  # for each shard, the commands that it should receive next

    def expected(self) -> bytes:
        """Return the bytes that the client should have received by now."""
        found = b""
        for answer in self.answers:
            for piece in answer.pieces:
                if piece is None:
                    return found
                found += piece
            if not answer.is_done:
                break
        return found


class SessionMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.rig = Rig(SHARDS)
        self.keys = [self.rig.key(shard) for shard in range(SHARDS)]
        self.talks: dict[int, Talk] = {}  # by session slot; slots are not reused in this test
        self.runs: list[tuple[int, Run, Answer]] = []  # not yet fully answered by their shard
        self.large: list[deque[tuple[bytes, Answer, int]]] = [deque() for _ in range(SHARDS)]
        self.large_sent = [0] * SHARDS
        self.texts = 0

    @property
    def open(self) -> list[Talk]:
        return [talk for talk in self.talks.values() if not talk.client.session.closed]

    def text(self, size: int) -> bytes:
        """Return a new value of `size` bytes, built from a counter so that values differ."""
        self.texts += 1
        return (b"%d." % self.texts * size)[:size]

    def tick(self) -> None:
        """Run the worker once, and check the commands that the shards receive against the model."""
        self.rig.tick()
        for number, shard in enumerate(self.rig.shards):
            for run in shard.runs():
                raw = shard.bulk.fetch() if run.flags & RUN_BULK else run.raw
                calls = self.talks[run.client].calls[number]
                whole, first = calls.popleft()
                while len(whole) < len(raw or b""):
                    call, answer = calls.popleft()
                    whole += call
                    first.rest += answer.rest
                    answer.is_done = True
                assert raw == whole
                self.runs.append((number, run, first))

    @precondition(lambda self: len(self.open) < CLIENTS_MAX)
    @rule()
    def connect(self) -> None:
        client = self.rig.client()
        self.talks[client.session.slot] = Talk(client)

    @precondition(lambda self: self.open)
    @rule(who=st.integers(0, CLIENTS_MAX), steps=st.lists(STEPS, min_size=1, max_size=8), cut=CUTS)
    def send(self, who: int, steps: list[tuple[str, int, int]], cut: float) -> None:
        talk = self.open[who % len(self.open)]
        data = b"".join(self.say(talk, *step) for step in steps)
        half = int(len(data) * cut)
        for piece in (data[:half], data[half:]):
            talk.client.session.push(piece)
            self.tick()

    def say(self, talk: Talk, kind: str, size: int, shard: int) -> bytes:
        """Return a request's bytes, and add its expected replies to the client model `talk`.

        `kind` is "echo", "set", or anything else for a MULTI block. `size` is the length of the
        value, and `shard` owns the key.
        """
        text = self.text(size)
        reply = b"$%d\r\n%b\r\n" % (size, text)
        if kind == "echo":
            talk.answers.append(Answer([reply], is_done=True))
            return encode("ECHO", text)
        call = encode("SET", self.keys[shard], text)
        if kind == "set":
            talk.answers.append(Answer(rest=reply))
            talk.calls[shard].append((call, talk.answers[-1]))
            return call
        talk.answers.append(Answer([b"+OK\r\n+QUEUED\r\n+QUEUED\r\n"], is_done=True))
        talk.answers.append(Answer(rest=b"*2\r\n+OK\r\n" + reply))
        talk.calls[shard].append((call * 2, talk.answers[-1]))
        return encode("MULTI") + call * 2 + encode("EXEC")

    @precondition(lambda self: self.runs)
    @rule(which=st.integers(0, 50), cut=CUTS, is_large=st.booleans(), early=st.booleans())
    def answer(self, which: int, cut: float, is_large: bool, early: bool) -> None:
        """Have a shard send the next piece of its reply to a pending request.

        `which` picks the request. `cut` is the fraction of the remaining reply to send.
        """
        shard, run, answer = self.runs[which % len(self.runs)]
        size = round(len(answer.rest) * cut)
        data, answer.rest = answer.rest[:size], answer.rest[size:]
        part = Part(run.client, run.sequence, data, 0, PART_PARKED)
        if not answer.rest:
            del self.runs[which % len(self.runs)]
            answer.is_done = True
            part.status = PART_DONE
            part.commands = 1 if run.flags & RUN_ATOMIC else len(run.commands)
        answer.pieces.append(data)
        if is_large:  # the data goes on a second connection, and only a header on the main one
            self.large_sent[shard] += 1
            self.large[shard].append((data, answer, len(answer.pieces) - 1))
            answer.pieces[-1] = None
            part.data, part.bulk = b"", self.large_sent[shard]
            while early and self.large[shard]:  # the data overtakes its header
                self.bring(shard)
        self.rig.shards[shard].answer(part)
        self.tick()

    def bring(self, shard: int) -> None:
        """Deliver the next message queued on the link that `shard` uses for large values."""
        data, answer, place = self.large[shard].popleft()
        self.rig.shards[shard].bulk.post(data)
        answer.pieces[place] = data
        self.tick()

    @precondition(lambda self: any(self.large))
    @rule()
    def bring_one(self) -> None:
        self.bring(next(shard for shard in range(SHARDS) if self.large[shard]))

    @precondition(lambda self: self.open)
    @rule(who=st.integers(0, CLIENTS_MAX))
    def leave(self, who: int) -> None:
        self.open[who % len(self.open)].client.session.closed_by_driver()
        self.tick()

    @rule()
    def trim(self) -> None:
        """Make idle sessions free their spare memory."""
        for _ in range(5):
            self.rig.dispatcher.trim_idle()

    @invariant()
    def clients_have_what_they_can_have(self) -> None:
        for talk in self.talks.values():
            talk.client.session.check()
        for talk in self.open:
            assert talk.client.received == talk.expected()

    def teardown(self) -> None:
        while self.runs:
            self.answer(0, 1.0, False, False)
        while any(self.large):
            self.bring_one()
        self.clients_have_what_they_can_have()
        assert self.rig.taken() == len(self.open)
        assert [self.rig.in_flight(shard) for shard in range(SHARDS)] == [0] * SHARDS


TestSessions = SessionMachine.TestCase
TestSessions.settings = settings(max_examples=scaled(20, 60), stateful_step_count=30)
