"""A worker serves other clients while it merges a large aggregation."""

import pytest

from protocol.replies import replies
from router.worker.transactions import long_merges
from tests.sim.sharers import calm_world
from tests.sim.test_batching import CALM, Connection, direct, rest, together

GROUPS = ("FT.AGGREGATE", "i", "*", "GROUPBY", 1, "@n", "REDUCE", "TOLIST", 1, "@n", "TIMEOUT", 0)
CURSOR = (*GROUPS, "WITHCURSOR")
SCRIPT = ("EVAL", "return redis.call('SET', 'rows', #redis.call(unpack(ARGV)))", 0, *GROUPS)


class Merges:
    """A simulated server with a search index, for testing slow merges of FT.AGGREGATE replies.

    A worker that merges large replies from the shards pauses at times to serve other clients. After
    `make_long()`, it does so even for small replies.
    """

    def __init__(self, monkeypatch):
        self.world = calm_world(1, CALM)
        self.worker = self.world.workers[0]
        self.monkeypatch = monkeypatch
        self.pauses = 0
        together(self.world, ("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC"))
        for at in range(12):
            direct(self.world, "HSET", b"k%d" % at, "n", at % 5)
        sleep = long_merges.sleep

        def counted(seconds):
            self.pauses += 1
            return sleep(seconds)

        monkeypatch.setattr(long_merges, "sleep", counted)
        monkeypatch.setattr(long_merges, "SLICE_SECONDS", 0)

    def make_long(self):
        self.monkeypatch.setattr(long_merges, "INLINE_BYTES_MAX", 0)

    def run_until(self, condition):
        while not condition():
            assert self.world.clock.step()
        self.worker.host.coordinator.check()

    def paused(self, *calls):
        self.make_long()
        client = Connection(self.world, 20).send(*calls)
        self.run_until(lambda: self.pauses)
        return client

    def finish(self):
        rest(self.world)
        self.worker.host.coordinator.check()
        assert not any(shard.executor.locks.tickets for shard in self.world.shards)


@pytest.fixture(params=[True, False], ids=["one order", "shard ports"])
def merges(request, monkeypatch):
    merges = Merges(monkeypatch)
    merges.worker.host.coordinator.orders_all = request.param
    return merges


@pytest.mark.parametrize("query", [GROUPS, CURSOR])
def test_others_are_served_and_replies_stay_in_order(merges, query):
    expected = together(merges.world, query)[0].replies
    assert not merges.pauses
    client = merges.paused(query, ("HGET", "k1", "n"), query, ("DEL", "k0", "k5", "k10"))
    other = Connection(merges.world, 21).send(("HGET", "k2", "n"))
    merges.run_until(lambda: other.replies)
    assert not client.replies
    merges.finish()
    assert replies(client.replies) == [expected, b"$1\r\n1\r\n", expected, b":3\r\n"]


def test_a_transaction_stays_isolated(merges):
    expected = together(merges.world, CURSOR)[0].replies
    client = merges.paused(("MULTI",), CURSOR, CURSOR, ("EXEC",))
    writer = Connection(merges.world, 21).send(("HSET", "new", "n", 9))
    merges.finish()
    assert replies(client.replies)[-1] == b"*2\r\n" + 2 * expected
    assert writer.replies == b":1\r\n"


def test_a_merge_stops_when_its_client_leaves(merges):
    merges.paused(GROUPS).session.closed_by_driver()
    merges.finish()
    assert merges.pauses == 1
    assert together(merges.world, GROUPS)[0].replies.startswith(b"*6\r\n")


def test_a_script_completes_when_its_client_leaves(merges):
    merges.paused(SCRIPT).session.closed_by_driver()
    merges.finish()
    assert together(merges.world, ("GET", "rows"))[0].replies == b"$1\r\n6\r\n"


def test_losing_a_shard_that_has_answered_gives_one_reply(merges):
    expected = together(merges.world, GROUPS)[0].replies
    client = merges.paused(GROUPS, ("PING",))
    merges.worker.host.leave(0)
    merges.worker.wake()
    rest(merges.world)
    merges.worker.host.coordinator.check()
    first, second = replies(client.replies)
    assert first == expected or first.startswith(b"-LOADING")
    assert second == b"+PONG\r\n"
