"""A journal against a list of what was noted and not forgotten."""

from __future__ import annotations

from random import Random

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from persistence.commit.journal import Journal

SIZE = 1024


class JournalMachine(RuleBasedStateMachine):
    """`open` has the entries by their places, in their order."""

    def __init__(self) -> None:
        super().__init__()
        self.journal = Journal(SIZE)
        self.open: dict[int, tuple[int, bytes]] = {}

    @rule(shard=st.integers(0, 3), length=st.integers(0, 300), fill=st.integers(0, 255))
    def note(self, shard: int, length: int, fill: int) -> None:
        data = bytes([fill]) * length
        at = self.journal.note(shard, data)
        if at is None:
            assert self.open
        else:
            assert at not in self.open
            self.open[at] = shard, data

    @precondition(lambda self: self.open)
    @rule(chance=st.randoms(use_true_random=False))
    def forget(self, chance: Random) -> None:
        at = chance.choice(list(self.open))
        self.journal.forget(at)
        del self.open[at]

    @rule()
    def take(self) -> None:
        assert self.journal.take() == list(self.open.values())
        assert self.journal.take() == []
        self.open.clear()

    @invariant()
    def is_whole(self) -> None:
        self.journal.check()


TestJournal = JournalMachine.TestCase
