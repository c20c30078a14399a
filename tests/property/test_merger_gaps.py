"""While a shard has parked a write that others may overtake, the stream holds one transaction."""

from random import Random

import pytest

from replication.stream.merger import Merger
from tests.differential.test_effects import split
from tests.property.test_merger import EXEC, MULTI, SELECT_0, join, number_of, publish
from tests.support.resp_client import encode
from tests.support.shard import TABLE
from tests.support.soak import scaled

GAP_BEGINS, GAP_ENDS = 0x7FFFFFFF, 0x7FFFFFFE


def mark(producer, stamp, kind):
    producer.add(stamp, 0, kind, kind, b"")


def write(producer, stamp, number=0, count=1):
    publish(producer, stamp, number, [(0, (b"SET", b"k", b"%d" % stamp))] * count)


def sets(*stamps):
    return b"".join(encode("SET", "k", stamp) for stamp in stamps)


def units_of(data):
    """The stamps in each command or transaction."""
    units, is_open = [], False
    for args in split(data):
        if args[0] in (b"MULTI", b"EXEC"):
            assert is_open == (args[0] == b"EXEC")
            is_open = not is_open
            units += [set()] * is_open
        elif args[0] == b"SET":
            units += [set()] * (not is_open)
            units[-1].add(int(args[2]))
    assert not is_open
    return units


@pytest.mark.parametrize("seed", range(scaled(10, 500)))
def test_overlapping_gaps_become_one_transaction(seed):
    random, merger = Random(seed), Merger(TABLE)
    producers = [join(merger, 1 << 16) for _ in range(3)]
    expected, seen, held, gaps = [], [], set(), set()
    for stamp in range(1, 200):
        one, other = random.sample(producers, 2)
        step = random.choice(["gap", "plain", "plain", "block", "across"])
        if step == "gap":
            mark(one, stamp, GAP_ENDS if one in gaps else GAP_BEGINS)
            gaps ^= {one}
        else:
            participants = [one, other] if step == "across" else [one]
            for producer in participants:
                write(
                    producer, stamp, number_of(stamp, 2) * (step == "across"), 1 + (step == "block")
                )
            held.add(stamp)
        if held and not gaps:
            expected.append(held)
            held = set()
        if random.random() < 0.3:
            seen += units_of(merger.merge(stamp))
            merger.check()
            assert seen == expected
            assert merger.gaps == len(gaps)
            assert all(unsent > merger.merged for unsent in held)
    assert any(len(unit) > 1 for unit in seen)


def stalled():
    merger = Merger(TABLE)
    parked, other = join(merger), join(merger)
    write(other, 1)
    mark(parked, 2, GAP_BEGINS)
    write(other, 3)
    assert merger.merge(3) == SELECT_0 + sets(1)
    assert merger.queued_bytes >= len(sets(3))
    return merger, parked, other


def test_a_bridge_is_split_once_a_cut_has_been_merged():
    merger, _, other = stalled()
    write(other, 4)
    write(other, 5)
    assert merger.merge(4, False, 5) == b""
    assert merger.merge(5, False, 5) == MULTI + sets(3, 4, 5) + EXEC
    assert merger.merged >= 5


def test_a_closed_ring_ends_its_gap():
    merger, parked, _ = stalled()
    parked.close()
    assert merger.merge(3) == MULTI + sets(3) + EXEC
    assert merger.gaps == 0
