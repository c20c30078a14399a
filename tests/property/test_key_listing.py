"""A sliced KEYS returns the keys as of its position, whatever changes while it runs."""

from __future__ import annotations

from random import Random

import pytest

from protocol.run_flags import COMMIT, LOCKS, RELEASE
from shards.execution.undo.undo import Undo
from tests.support.resp_client import parse
from tests.support.shard import Shard, call_in, run
from tests.support.slots import SLOTS, slot

pytestmark = pytest.mark.long

INTERNAL_TRANSACTION = 4 | 16  # RUN_INTERNAL and RUN_TRANSACTION
LONG_READ = INTERNAL_TRANSACTION | LOCKS | COMMIT | RELEASE | 4096  # with RUN_WAIT
READER = 7
KEYS = 24_000  # enough for slices


def filled(name):
    shard = Shard(workers=2)
    call_in(shard.context, "MSET", *(word for n in range(KEYS) for word in (name(n), 1)))
    return shard


def begin(shard, pattern, flags=LONG_READ):
    shard.send(
        run([["KEYS", pattern]], flags=flags, client=READER, transaction=(1, 0, 0)), worker=1
    )
    return shard.parts(worker=1)


def keys_in(reply):
    return sorted(key.value for key in parse(reply).value)


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("tag", ["", "{one slot}"])
def test_the_reply_is_the_state_at_the_start(tag, seed):
    chance = Random(seed)

    def name(n):
        return f"{tag}{n}".encode()

    def some(count):
        return [name(chance.randrange(2 * KEYS)) for _ in range(count)]

    def call(*words):
        shard.executor.runner.refresh_time()
        return call_in(shard.context, *words)

    def roll_back():
        undo = Undo(shard.keyspace)
        undo.begin()
        call("DEL", *some(300))
        call("FLUSHALL")
        call("MSET", *some(300))
        undo.put_back()

    def move_slots_away():
        leaving = some(1000)
        slots = set(map(slot, leaving))
        shard.context.own_slots = bytes(one not in slots for one in range(SLOTS))
        for key in leaving:
            shard.keyspace.delete(0, key)
        shard.context.own_slots = None

    def expire():
        shard.now_ms += 3
        call("EXISTS", *some(2000))

    shard = filled(name)
    for key in some(2000):
        call("PEXPIRE", key, chance.randrange(1, 20))
    shard.now_ms += 5
    pattern = chance.choice(["*[1-4]", "*7*"])
    expected = keys_in(call("KEYS", pattern))
    usual = [expire, roll_back, move_slots_away, lambda: call("DEL", *some(2000))]
    usual += [lambda: call("MSET", *some(4000)), lambda: call("RENAME", *some(2))]
    drastic = [
        lambda: call("FLUSHALL"),
        lambda: call("SWAPDB", 0, 1),
        lambda: call("DEL", *(name(n) for n in range(2 * KEYS) if n % 16)),  # tables shrink
        lambda: call("MSET", *(word for n in range(3 * KEYS) for word in (name(n), 2))),
        *usual[:2],
    ]
    parts = begin(shard, pattern)
    assert not parts
    drastic[seed]()
    while not parts:
        for change in chance.sample(usual, 3):
            change()
        parts = shard.parts(worker=1)
    assert keys_in(b"".join(part.data for part in parts)) == expected
    assert not shard.executor.has_more
    shard.keyspace.check()


def test_a_listing_ends_with_its_transaction_or_its_worker():
    shard = filled(str)
    assert not begin(shard, "*")
    release = run(
        [["SHARDIS.RELEASE"]],
        flags=INTERNAL_TRANSACTION | RELEASE,
        client=READER,
        transaction=(1, 0, 0),
    )
    shard.send(release, worker=1)
    assert [part.data for part in shard.parts(worker=1)] == [b"", b"-REFUSED\r\n"]
    assert not shard.executor.unfinished
    assert not begin(shard, "*")
    shard.executor.remove_links(1)
    shard.executor.service()
    assert not shard.executor.unfinished
