"""Compares Journal, a worker's log of its unfinished transaction requests, with a dict model."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from persistence.commit.journal import Journal

pytestmark = [pytest.mark.extended, pytest.mark.safety]

SIZE = 1024


class JournalMachine(RuleBasedStateMachine):
    """Applies random operations to a Journal and to a dict, and checks that they agree.

    A Journal records the messages that a worker is about to send to shards, so that they survive a
    crash of the worker.
    """

    def __init__(self) -> None:
        super().__init__()
        self.journal = Journal(SIZE)
        # Maps the offset of each unfinished entry to (shard, position, data), oldest first.
        # `position` is the number of the batch in which the entry was sent, or 0 if it is unsent.
        self.open: dict[int, tuple[int, int, bytes]] = {}
        self.position = 0

    @rule(shard=st.integers(0, 3), length=st.integers(0, 300), fill=st.integers(0, 255))
    def note(self, shard: int, length: int, fill: int) -> None:
        data = bytes([fill]) * length
        at = self.journal.note(shard, data)
        if at is None:
            assert self.open
        else:
            assert at not in self.open
            self.open[at] = shard, 0, data

    @precondition(lambda self: self.open)
    @rule(chance=st.randoms(use_true_random=False))
    def forget(self, chance: Random) -> None:
        at = chance.choice(list(self.open))
        self.journal.end(at)
        del self.open[at]

    def number(self) -> None:
        self.journal.seal()
        self.position += 1
        for at, (shard, position, data) in self.open.items():
            self.open[at] = shard, position or self.position, data

    @rule()
    def flush(self) -> None:
        self.number()
        self.journal.stamp(self.position)

    @rule(dies_before_stamping=st.booleans())
    def take(self, dies_before_stamping: bool) -> None:
        if dies_before_stamping:
            self.number()
        assert self.journal.take(self.position) == [one for one in self.open.values() if one[1]]
        assert self.journal.take() == []
        self.open.clear()

    @invariant()
    def is_whole(self) -> None:
        self.journal.check()


TestJournal = JournalMachine.TestCase
