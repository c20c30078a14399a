"""Tests restarting the merger, which combines the shards' writes into a replication stream.

A new merger must continue from the last checkpoint as if the old one had never crashed.
"""

from __future__ import annotations

from random import Random

import pytest

from replication.checkpoint import TAIL_BYTES, Checkpoint
from replication.history import History
from replication.stream.merger import Merger
from replication.stream.producer import Producer
from replication.stream.ring import HEADER_BYTES, Ring
from tests.differential.test_effects import split
from tests.support.resp_client import encode
from tests.support.shard import TABLE

NOWHERE = {}, {}


def rings_of(count, size=1 << 16):
    rings = [Ring(bytearray(HEADER_BYTES + size)) for _ in range(count)]
    for index, ring in enumerate(rings):
        ring.id = index
    return rings


def merger_of(rings):
    merger = Merger(TABLE)
    for ring in rings:
        merger.add(ring)
    return merger


@pytest.mark.parametrize("seed", range(30))
def test_every_write_goes_out_once_whenever_the_merger_is_replaced(seed):
    random, rings = Random(seed), rings_of(3)
    producers, merger = list(map(Producer, rings)), merger_of(rings)
    cursors, stream, written, uncommitted = merger.cursors(), b"", [], []
    for now in range(1, 400):
        step = random.choices(["begin", "commit", "merge", "crash"], [2, 6, 3, 1])[0]
        if step == "begin":
            shards = random.sample(range(3), random.randint(1, 3))
            uncommitted += [
                (shard, (now << 12 | len(shards)) * (len(shards) > 1)) for shard in shards
            ]
        elif step == "commit" and uncommitted:
            shard, number = uncommitted.pop(random.randrange(len(uncommitted)))
            is_empty = number and random.random() < 0.3
            written += [] if is_empty else [b"%d" % now]
            producers[shard].add(now, number, 0, 0, b"" if is_empty else encode("INCR", now))
        elif step == "merge":
            stream += merger.merge(now - random.choice([0, 3]))
            cursors = merger.cursors()
            merger.check()
        elif step == "crash":
            merger.merge(now)  # its output is lost
            merger = merger_of(rings)
            merger.rewind(*cursors)
    for shard, number in uncommitted:
        producers[shard].add(400, number, 0, 0, b"")
    stream += merger.merge(400)
    assert sorted(args[1] for args in split(stream) if args[0] == b"INCR") == sorted(written)
    assert merger.cursors()[1] == {}


def test_a_ring_knows_when_merged_bytes_have_been_overwritten():
    (ring,) = rings_of(1, size=128)
    producer, merger = Producer(ring), merger_of([ring])
    for stamp, is_intact in enumerate([True, True, False]):
        producer.add(stamp, 0, 0, 0, b"x" * 32)  # 64 bytes with its header
        merger.merge(stamp)
        assert ring.still_has(0) == is_intact


def test_the_tail_is_restored_across_the_end_of_the_buffer():
    random, checkpoint, history, stream = Random(1), Checkpoint(), History(), b""
    history.on_record = lambda data: checkpoint.save(history, NOWHERE, data)
    history.begin()
    for size, kept in [(5, 5), (TAIL_BYTES, TAIL_BYTES), (TAIL_BYTES + 1, 0), (7, 7)] + [
        (TAIL_BYTES - 1, TAIL_BYTES)
    ] * 3:
        stream = stream[-TAIL_BYTES:] + random.randbytes(size)
        history.append(stream[-size:])
        successor = History()
        checkpoint.restore(checkpoint.load(), successor)
        assert (successor.replid, successor.offset) == (history.replid, history.offset)
        backlog = successor.backlog
        assert backlog.read(backlog.start, 2 * TAIL_BYTES) == stream[len(stream) - kept :]
    checkpoint.forget()
    assert checkpoint.load() is None
