"""Once a shard has died, the stream ends at the first transaction that lacks a part.

The worker then releases that transaction's locks, so later writes may depend on it.
"""

import tempfile
from unittest.mock import Mock

import pytest

from replication.stream.collector import LATE_POLLS_MAX, Collector
from replication.stream.endpoint import stream_path
from replication.stream.recording import Recording
from tests.property.test_merger import EXEC, MULTI, SELECT_0, number_of
from tests.support.resp_client import encode
from tests.support.shard import TABLE, Shard

BEFORE, CREDIT, DEBIT, AFTER = (encode("INCR", key) for key in "abcd")
pytestmark = pytest.mark.parametrize(
    "number", [number_of(1, 2), number_of(1, 2) | 1 << 63], ids=["two phases", "bundle"]
)


class Rig:
    """Three shards. The collector gets only timer events, as if it had yet to read its sockets."""

    def __init__(self, directory):
        self.emitted, self.broken, self.loop = bytearray(), Mock(), Mock(time=float)
        rounds = Mock(latest=lambda: 9, admitted=lambda _: 9)
        self.collector = Collector(
            TABLE, stream_path(directory), rounds, 3, self.loop, self.emitted.extend, self.broken
        )
        self.data = [Shard() for _ in range(3)]
        self.shards = [
            Recording(directory, Mock(), one.keyspace, published=True) for one in self.data
        ]
        for shard in self.shards:
            shard.loaded()
        self.collector.poll()

    def join_group(self):
        self.collector.is_urgent = self.collector.outlasts_shards = True
        self.collector.keep_rings(self._merged)

    def _merged(self, data):
        self.emitted += data
        self.cursors = self.collector.merger.cursors()

    def write(self, shard, stamp, number, data):
        self.shards[shard]._producer.add(stamp, number, 0, 0, data)

    def wait(self, polls=LATE_POLLS_MAX + 5):
        for _ in range(polls):
            self.collector._on_timer()


@pytest.fixture
def rig(number):
    with tempfile.TemporaryDirectory() as directory:  # tmp_path is too long for a socket
        rig = Rig(directory)
        rig.write(0, 1, 0, BEFORE)
        rig.write(0, 2, number, CREDIT)
        yield rig
        rig.collector.close()
        for shard in rig.shards:
            shard.stop()


@pytest.mark.parametrize("polls", [1, LATE_POLLS_MAX + 5], ids=["kill", "stall, then kill"])
@pytest.mark.parametrize("in_group", [False, True])
def test_no_later_write_goes_out(rig, in_group, polls):
    if in_group:
        rig.join_group()
    rig.wait(polls)
    rig.shards[1].stop()
    rig.write(0, 3, 0, AFTER)
    rig.collector.after_drain(drained := Mock())
    rig.wait()
    assert rig.emitted == SELECT_0 + BEFORE
    drained.assert_not_called()
    assert rig.broken.called or not in_group


def test_a_transaction_of_the_surviving_shards_still_goes_out(rig, number):
    rig.join_group()
    rig.wait()
    rig.shards[2].stop()
    rig.wait(10)
    rig.write(1, 2, number, DEBIT)
    rig.write(0, 3, 0, AFTER)
    rig.wait()
    assert rig.emitted == SELECT_0 + BEFORE + MULTI + CREDIT + DEBIT + EXEC + AFTER
    rig.broken.assert_not_called()


def test_a_stall_lets_other_writes_pass_but_leaves_no_cursors_to_confirm_them_by(rig):
    rig.join_group()
    rig.wait()
    assert rig.cursors is None
    rig.write(0, 3, 0, AFTER)
    rig.wait(1)
    assert rig.emitted == SELECT_0 + BEFORE + AFTER
