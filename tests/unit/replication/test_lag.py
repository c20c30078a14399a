"""A replica's lag is the age of the first write that it lacks, not the age of its last ACK."""

from __future__ import annotations

from replication.primary.lag import WriteLag
from replication.stream.merger import Merger
from tests.property.test_merger import SELECT_0, join, number_of
from tests.support.resp_client import encode
from tests.support.shard import TABLE


class Primary:
    def __init__(self):
        self.now, self.offset, self.is_held, self.drains = 0.0, 0, False, []
        self.lag = WriteLag(self.drains.append, lambda: self.offset, lambda: self.now)

    def run(self, seconds, *, writes):
        for _ in range(seconds):
            self.now += 1
            self.offset += writes
            self.lag.sample(3)
            while self.drains and not self.is_held:
                self.drains.pop()()


def test_a_replica_lags_from_the_first_write_that_it_lacks():
    primary = Primary()
    primary.run(10, writes=100)
    assert [primary.lag.seconds(acked) for acked in (1000, 900, 899, 0)] == [0, 0, 1, 9]
    primary.run(50, writes=0)
    assert [primary.lag.seconds(acked) for acked in (1014, 1000, 999)] == [0, 0, 50]


def test_every_replica_lags_while_the_stream_is_held_up():
    primary = Primary()
    primary.run(2, writes=100)
    primary.is_held = True
    primary.run(5, writes=0)
    assert primary.lag.seconds(200) == 4
    primary.is_held = False
    primary.run(1, writes=100)
    assert [primary.lag.seconds(acked) for acked in (200, 300)] == [5, 0]


def test_writes_can_pass_a_transaction_that_waits_for_a_busy_shard():
    merger, number = Merger(TABLE), number_of(1, 2)
    idle, busy = join(merger), join(merger)
    a, b, c, d = (encode("INCR", key) for key in "abcd")
    idle.add(1, number, 0, 0, a)
    idle.add(2, 0, 0, 0, b)
    assert merger.merge(2) == b""
    assert merger.merge(2, defers=True) == SELECT_0 + b
    merger.check()
    idle.add(3, 0, 0, 0, d)  # after the locks were released
    busy.add(4, number, 0, 0, c)
    assert merger.merge(4) == encode("MULTI") + a + c + encode("EXEC") + d
    merger.check()
