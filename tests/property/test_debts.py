"""Tests that a `Debts` log reads back exactly the records that were completely written to it.

When a shard crashes during a transaction, a worker records in this log what the restarted shard
must do about it. The test applies random operations to the log and to a dict, and compares the two.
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
        """Write only the start of a record, as a crash would, and check that `read` ignores it.

        `written` is the fraction of the record to write. The log is cleared afterwards.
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
