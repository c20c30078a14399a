"""Compares `Debts`, a worker's log of unfinished transactions, with a model.

The log covers transactions that were in flight on a shard when it crashed. A record says to redo
one, to discard it, or that its outcome is unknown. The test also crashes the worker in the middle
of writing a record.
"""

from __future__ import annotations

import os

import msgpack
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from persistence.commit.debts import OWED, Debts, Owed
from tests.support.soak import scaled

SHARD = st.integers(0, 2)
NUMBER = st.integers(0, 2**64 - 1)
RAW = st.binary(max_size=20) | st.integers(0, 100_000).map(bytes)


class DebtsMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.debts = Debts()
        self.model: dict[int, Owed] = {}

    def of(self, shard: int) -> Owed:
        return self.model.setdefault(shard, Owed())

    @rule(shard=SHARD, number=NUMBER, time_ms=st.integers(0, 2**50), raw=RAW)
    def owe(self, shard: int, number: int, time_ms: int, raw: bytes) -> None:
        self.debts.owe(shard, number, time_ms, 3, raw)
        self.of(shard).parts.append([number, time_ms, 3, raw])

    @rule(shard=SHARD, number=NUMBER)
    def disown(self, shard: int, number: int) -> None:
        self.debts.disown(shard, number)
        self.of(shard).disowned.append(number)

    @rule(shard=SHARD, number=NUMBER)
    def doubt(self, shard: int, number: int) -> None:
        self.debts.doubt(shard, number)
        self.of(shard).doubted.append(number)

    @rule(shard=SHARD)
    def forget(self, shard: int) -> None:
        self.debts.forget(shard)
        self.model.pop(shard, None)
        assert self.model or os.fstat(self.debts.fileno()).st_size == 0

    @rule(shard=SHARD, raw=RAW, written=st.floats(0, 0.999))
    def die(self, shard: int, raw: bytes, written: float) -> None:
        """Simulate a worker that crashes while logging commands that `shard` has yet to run.

        `raw` holds the commands, and only the fraction `written` of their record reaches the log.
        Check that reading the log ignores this partial record, then clear the log.
        """
        note = msgpack.packb([shard, OWED, [1, 2, 3, raw]])
        os.write(self.debts.fileno(), note[: int(len(note) * written)])
        assert self.debts.read() == self.model
        self.debts.clear()
        self.model.clear()

    @invariant()
    def has_what_is_owed(self) -> None:
        assert self.debts.read() == self.model


TestDebts = DebtsMachine.TestCase
TestDebts.settings = settings(max_examples=scaled(15, 40), stateful_step_count=30)
