"""Tests "debts": records that tell a restarted shard how to resolve its unfinished transactions.

A worker writes them to shared memory when the shard dies. They must survive if the worker dies too.
"""

from __future__ import annotations

import os
from unittest.mock import Mock

from persistence.commit.debts import Debts, Owed
from router.control.supervisor.in_doubt import InDoubtResolver


def test_what_is_noted_is_there_until_the_shard_has_paid() -> None:
    debts = Debts()
    assert debts.read() == {}
    debts.owe(1, 77, 5, 0, b"PING")
    debts.disown(1, 78)
    debts.doubt(1, 90)
    debts.owe(2, 79, 6, 3, b"x" * 1_000_000)
    one, two = Owed([[77, 5, 0, b"PING"]], [78], [90]), Owed([[79, 6, 3, b"x" * 1_000_000]])
    assert debts.read() == {1: one, 2: two}
    debts.forget(1)
    debts.owe(3, 80, 7, 0, b"")
    assert debts.read() == {2: two, 3: Owed([[80, 7, 0, b""]])}
    debts.forget(2)
    debts.forget(3)
    assert os.fstat(debts.fileno()).st_size == 0


def test_what_a_process_noted_before_its_death_is_there_and_nothing_half_noted() -> None:
    debts = Debts()
    child = os.fork()
    if child == 0:
        debts.owe(0, 1, 2, 3, b"whole")
        os.write(debts.fileno(), b"\x93\x00\xa4owed")
        os._exit(0)
    os.waitpid(child, 0)
    assert debts.read() == {0: Owed([[1, 2, 3, b"whole"]])}


def test_a_shard_that_serves_again_owes_nothing_whether_workers_have_heard_or_not() -> None:
    """Once a restarted shard is ready, it is not asked to redo the same transactions again.

    This must hold even if the worker that should delete the redo records is stalled. Regression:
    after an AOF rewrite and a second crash, the shard applied a transaction twice.
    """
    settlement = InDoubtResolver([], [], kill=Mock(), end=Mock(), has_logs=Mock(), on_doubt=Mock())
    debts = settlement.debts[0]
    debts.owe(1, 77, 5, 0, b"PING")
    debts.owe(2, 78, 5, 0, b"PING")
    settlement.shard_ready(1)
    assert settlement.owed_by(1) == Owed()
    assert settlement.owed_by(2) == Owed([[78, 5, 0, b"PING"]])
    debts.owe(1, 79, 5, 0, b"PING")
    assert settlement.owed_by(1) == Owed([[79, 5, 0, b"PING"]])
    for shard in (1, 2):
        settlement.shard_ready(shard)
    debts.forget(1)
    assert os.fstat(debts.fileno()).st_size == 0


def test_the_aofs_are_needed_while_a_dead_shard_has_a_transaction_in_doubt() -> None:
    shards = [Mock(index=0, ready=True), Mock(index=1, ready=False)]
    settlement = InDoubtResolver(
        [], shards, kill=Mock(), end=Mock(), has_logs=Mock(), on_doubt=Mock()
    )
    settlement.debts[0].owe(1, 77, 5, 0, b"PING")
    assert not settlement.needs_logs()
    settlement.debts[0].doubt(1, 78)
    assert settlement.needs_logs()
    settlement.shard_ready(1)
    assert not settlement.needs_logs()
