"""Tests requests that set a TTL, but are delayed by a busy shard or a lock.

If two keys have the same expiry time, no reader may see only one of them expired. Times in replies,
such as that of TIME, must be consistent with the TTLs that were set.
"""

from __future__ import annotations

from itertools import count

import pytest

from protocol.replies import replies
from tests.sim.clock import START_MS
from tests.sim.sharers import calm_world, each_seed
from tests.sim.test_batching import CALM, direct
from tests.sim.test_shared_state import (
    RENEW,
    WHERE,
    A,
    B,
    C,
    Connection,
    behind_a_busy_shard,
    encode,
    live,
    script,
    together,
    world,  # noqa: F401
)
from tests.support.resp_client import parse

pytestmark = pytest.mark.long

PAIR = "MSETEX", 2, A, 1, C, 1, "PX", 500


def test_a_read_behind_a_cross_shard_exec_sees_one_instant(world):  # noqa: F811
    together(world, PAIR)
    block = [("MULTI",), ("PEXPIRE", A, 1500), ("INCR", B), ("EXEC",)]
    _, reader = behind_a_busy_shard(world, block, ("MGET", A, C))
    assert reader.replies == encode(1, 1) or reader.replies.endswith(b"$-1\r\n")


@pytest.mark.parametrize("write", [("PEXPIRE", A, 1500), ("EVAL", RENEW, 1, A)])
@pytest.mark.parametrize("holder", [("SUNIONSTORE", B, A), ("MSETNX", A, 1, B, 1)])
def test_a_read_behind_a_write_that_waits_for_a_lock_sees_one_instant(world, holder, write):  # noqa: F811
    together(world, PAIR)
    world.shards[1].stop(world.clock.now_us + 3_000_000)
    Connection(world, 6).send(holder)
    reader = Connection(world, 8, 1)
    world.clock.after(10_000, lambda: Connection(world, 7, 1).send(write))
    world.clock.after(20_000, lambda: reader.send(("MGET", A, C)))
    live(world, [])
    assert reader.replies == encode(1, 1) or reader.replies.endswith(b"$-1\r\n")


def block(*calls):
    return [("MULTI",), *calls, ("EXEC",)]


def behind_a_pin(world, calls):  # noqa: F811
    """Send `calls` to a shard that is stalled for three seconds. Return the decoded replies.

    Another client sends a cross-shard MGET right behind them. This forces `calls` to check expiry
    as of the start of the stall, although they run at its end.
    """
    # The other shards run the MGET at once, which fixes ("pins") the time for it and for all
    # earlier requests. See docs/internals/decisions/one-clock.md.
    client, _ = behind_a_busy_shard(world, [*calls, ("GET", C)], ("MGET", B, C))
    return [parse(reply).value for reply in replies(client.replies)][:-1]


def test_a_delayed_exec_reports_times_that_agree_with_its_ttls(world):  # noqa: F811
    calls = block(("SET", A, 1, "PX", 1500), ("INCR", B), ("TIME",), ("PTTL", A))
    *_, now, left = behind_a_pin(world, calls)[-1]
    now_ms = int(now.value[0].value) * 1000 + int(now.value[1].value) // 1000
    assert now_ms >= START_MS + 3000
    assert (int(left.value), int(direct(world, "PEXPIRETIME", A))) == (1500, now_ms + 1500)


def test_a_key_whose_deadline_passed_during_the_wait_has_a_millisecond_left(world):  # noqa: F811
    """PTTL and HPTTL report 1 ms, not 0, if the TTL runs out while they wait to be run.

    A client that passed 0 on to RESTORE would create a key that never expires.
    """
    field = "FIELDS", 1, "f"
    together(world, ("HSETEX", A, "PX", 500, *field, 1), ("PEXPIRE", A, 500))
    left, (field_left,) = behind_a_pin(world, [("PTTL", A), ("HPTTL", A, *field)])
    assert (left, field_left.value) == (b"1", b"1")


def test_a_delayed_delivery_does_not_start_out_idle(world):  # noqa: F811
    together(world, ("XGROUP", "CREATE", A, "g", 0, "MKSTREAM"))
    read = "XREADGROUP", "GROUP", "g", "mine", "STREAMS", A, ">"
    id, _ = behind_a_pin(world, [("XADD", A, "*", "f", 1), read])
    assert int(id.partition(b"-")[0]) >= START_MS + 3000
    assert direct(world, "XCLAIM", A, "g", "theirs", 1000, id) == []


def test_a_pinned_read_behind_a_delayed_delivery_reports_no_negative_idle_time(world):  # noqa: F811
    together(world, ("XGROUP", "CREATE", A, "g", 0, "MKSTREAM"), ("XADD", A, "*", "f", 1))
    world.shards[0].stop(world.clock.now_us + 3_000_000)
    Connection(world, 7).send(("XREADGROUP", "GROUP", "g", "mine", "STREAMS", A, ">"), ("GET", C))
    reader, calls = Connection(world, 8, 1), block(("XINFO", "CONSUMERS", A, "g"), ("GET", B))
    world.clock.after(10_000, lambda: reader.send(*calls))
    live(world, [])
    assert b"$4\r\nidle\r\n:0\r\n$8\r\ninactive\r\n:0\r\n" in reader.replies


# Random histories

GET_BOTH = "return {redis.call('GET', ARGV[1]), redis.call('GET', ARGV[2])}"
TAKE = "return redis.call('SET', ARGV[1], 1, 'NX', 'PX', 10000)"
LEASE_MS = 10_000
LAG_MS_MAX = 20


class History:
    """One randomized test run, in which clients use expiring keys while shards stall.

    Clients read pairs of keys that expire together, and sometimes extend the TTL of a pair's first
    key. They also create new keys with a TTL, which must not lose any of it to a stall.
    """

    def __init__(self, seed):
        self.world = calm_world(seed, CALM)
        self.draw = draw = self.world.random
        logged, batches = draw.random() < 0.3, draw.random() < 0.7
        for worker in self.world.workers:
            worker.host.coordinator.logged, worker.host.batcher.is_enabled = logged, batches
        self.numbers = count(100)
        self.pairs = [self.new_keys(2) for _ in range(4)]
        for first, second in self.pairs:
            ttl = draw.randrange(50, 1000)
            together(self.world, ("MSETEX", 2, first, 1, second, 1, "PX", ttl))
        self.busy_until_ms = dict.fromkeys((A, B, C), 0)
        self.expired = set()  # keys that some client has seen as expired
        self.leases = []  # (keys that must expire together, earliest valid expiry time)

    def new_keys(self, count):
        return [b"{%b}%d" % (tag, next(self.numbers)) for tag in self.draw.sample((A, B, C), count)]

    def stall(self):
        shard, now_us = self.draw.randrange(3), self.world.clock.now_us
        if self.world.shards[shard].stopped_until_us <= now_us:
            stall_ms = self.draw.randrange(30, 900)
            self.world.shards[shard].stop(now_us + stall_ms * 1000)
            self.busy_until_ms[(A, B, C)[shard]] = self.world.clock.now_ms() + stall_ms

    def expire(self):
        for shard in self.world.shards:
            if shard.stopped_until_us <= self.world.clock.now_us:
                shard.expire_keys()

    # Each of these returns calls, and the keys whose existence the last reply shows.

    def read(self):
        pair = first, second = self.draw.choice(self.pairs)
        where = self.draw.choice(list(WHERE))
        ways = [[("MGET", *pair)], block(("GET", first), ("GET", second))]
        ways += [[("EVAL", GET_BOTH, 2, *pair, *pair)], [script(where, GET_BOTH, A, *pair)]]
        return self.draw.choice([*ways, ways[0]]), pair

    def read_one(self):
        key = self.draw.choice(self.draw.choice(self.pairs))
        return [("GET", key)], [key]

    def renew(self):
        key, _ = self.draw.choice(self.pairs)
        renew, text = ("PEXPIRE", key, 20_000), RENEW.replace("1500", "20000")
        ways = [[renew], [("GETEX", key, "PX", 20_000)], block(renew), block(renew, ("DEL", B, C))]
        ways += [block(renew, ("DEL", C)), [script(self.draw.choice(list(WHERE)), text, key)]]
        return self.draw.choice(ways), [key]

    def lock(self):
        key = self.draw.choice(self.draw.choice(self.pairs))
        return [self.draw.choice([("SUNIONSTORE", B, key), ("RENAMENX", C, key)])], []

    def bystand(self):
        return [self.draw.choice([("MGET", *self.draw.sample((A, B, C), 2)), ("DBSIZE",)])], []

    def lease(self):
        keys = first, second = self.new_keys(2)
        takes = [("SET", key, 1, "NX", "PX", LEASE_MS) for key in keys]
        ways = [(1, takes[:1]), (1, block(takes[0])), (1, block(takes[0], ("GET", second)))]
        ways += [(1, [script(where, TAKE, first, first)]) for where in WHERE]
        ways += [(2, block(*takes)), (2, block(*takes, ("SUNION", B, C)))]
        ways += [(2, [("MSETEX", 2, first, 1, second, 1, "PX", LEASE_MS)])]
        taken, calls = self.draw.choice(ways)
        starts = [self.busy_until_ms[key[1 : key.index(b"}")]] for key in keys[:taken]]
        start_ms = max(*starts, self.world.clock.now_ms()) - LAG_MS_MAX
        self.leases.append((keys[:taken], start_ms + LEASE_MS))
        return calls, []

    def connect(self):
        kinds = [self.read, self.read_one, self.renew, self.lock, self.bystand, self.lease]
        requests = [kind() for kind in self.draw.choices(kinds, k=self.draw.choice([1, 1, 2, 4]))]
        Observer(self, requests)

    def run(self):
        for event in [self.stall] * 4 + [self.expire] * 6 + [self.connect] * 40:
            self.world.clock.after(self.draw.randrange(1_000_000), event)
        live(self.world, [])
        for keys, earliest_ms in self.leases:
            (deadline,) = {int(direct(self.world, "PEXPIRETIME", key)) for key in keys}
            assert earliest_ms <= deadline <= self.world.clock.now_ms() + LEASE_MS, keys


class Observer(Connection):
    """A client that sends one pipeline, and checks which keys its replies show as expired.

    An expired key must not reappear. Of two keys that expire together, the first must not be gone
    while the second exists.
    """

    def __init__(self, history, requests):
        super().__init__(history.world, next(history.numbers), history.draw.randrange(2))
        self.history, self.gone = history, set(history.expired)
        self.shown = [some for calls, keys in requests for some in [[]] * (len(calls) - 1) + [keys]]
        self.send(*(call for calls, _ in requests for call in calls))

    def flush_session(self, session):
        for reply in replies(session.take_output()):
            if keys := self.shown.pop(0):
                self.check(keys, parse(reply).value)

    def check(self, keys, found):
        values = [one.value for one in found] if isinstance(found, list) else [found]
        assert {*values[: len(keys)]} <= {b"1", b"0", None}
        exists = [value == b"1" for value in values[: len(keys)]]
        # [True, False] is valid, because the first key's TTL may have been extended.
        assert exists != [False, True], f"half of {keys} has expired"
        for key, is_there in zip(keys, exists, strict=True):
            assert not (is_there and key in self.gone), f"{key} has reappeared"
            if not is_there:
                self.gone.add(key)
                self.history.expired.add(key)


def test_pairs_expire_whole_keys_stay_expired_and_ttls_start_on_execution():
    each_seed(120, lambda seed: History(seed).run())
