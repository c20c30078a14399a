"""Compares the hash table behind large hashes and sets with a Python dict.

The table's limits are lowered, so that a few small entries are enough to split and merge buckets,
and to move values between inline and separate storage. Every invariant, including the memory
accounting, is checked after every step.
"""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from tests.probes.dict import DictProbe

from shards.memory.allocation import live_blocks
from tests.support.soak import scaled

members = st.one_of(
    st.integers(0, 60).map(lambda n: b"m%d" % n),
    st.sampled_from([b"", b"\0", b"x" * 7, b"x" * 8, b"y" * 300, b"z" * 254, b"z" * 255]),
)
values = st.one_of(st.binary(max_size=4), st.sampled_from([b"v" * 9, b"v" * 200, b"v" * 90_000]))
randoms = st.integers(0, 2**64 - 1)


class DictMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.blocks = live_blocks()

    @initialize(
        has_values=st.booleans(),
        thresholds=st.sampled_from([(2, 1), (3, 1), (10, 4)]),
        inline_max=st.sampled_from([1, 8, 240]),
    )
    def create(self, has_values: bool, thresholds: tuple[int, int], inline_max: int) -> None:
        self.has_values = has_values
        self.dict = DictProbe(
            has_values, grow_at=thresholds[0], shrink_at=thresholds[1], inline_max=inline_max
        )
        self.model: dict[bytes, bytes] = {}
        self.scanned: set[bytes] = set()
        self.stable: set[bytes] = set()
        self.cursor = 0

    def forget(self, member: bytes) -> None:
        del self.model[member]
        self.stable.discard(member)

    @rule(member=members, value=values)
    def set(self, member: bytes, value: bytes) -> None:
        value = value if self.has_values else b""
        assert self.dict.set(member, value) == (member not in self.model)
        self.model[member] = value

    @rule(start=st.integers(0, 1000), count=st.integers(1, 60))
    def set_many(self, start: int, count: int) -> None:
        for n in range(start, start + count):
            self.set(b"many:%d" % n, b"%d" % n)

    @rule(member=members)
    def get(self, member: bytes) -> None:
        assert self.dict.get(member) == self.model.get(member)

    @rule(member=members)
    def remove(self, member: bytes) -> None:
        assert self.dict.remove(member) == (member in self.model)
        if member in self.model:
            self.forget(member)

    @rule(keep=st.integers(0, 5))
    def remove_many(self, keep: int) -> None:
        for member in list(self.model)[keep:]:
            assert self.dict.remove(member)
            self.forget(member)

    @precondition(lambda self: self.model)
    @rule(random=randoms)
    def random(self, random: int) -> None:
        member, value = self.dict.random(random)
        assert self.model[member] == (value or b"")

    @precondition(lambda self: self.model)
    @rule(random=randoms)
    def pop_random(self, random: int) -> None:
        member, value = self.dict.pop_random(random)
        assert self.model[member] == (value or b"")
        self.forget(member)

    @rule()
    def scan(self) -> None:
        """Run one step of a scan that continues while the dict changes."""
        if self.cursor == 0:
            self.stable = set(self.model)
            self.scanned = set()
        self.cursor, found = self.dict.scan(self.cursor)
        assert 0 <= self.cursor < 2**32
        for member, value in found:
            assert self.model[member] == (value or b"")
            self.scanned.add(member)
        if self.cursor == 0:
            assert self.stable <= self.scanned

    @rule()
    def copy(self) -> None:
        self.dict = self.dict.copy()

    @rule()
    def free_detached(self) -> None:
        self.dict.free_detached()
        self.model.clear()
        self.stable.clear()

    @invariant()
    def is_the_model(self) -> None:
        self.dict.check()
        assert len(self.dict) == len(self.model)
        items = self.dict.items()
        assert len(items) == len(self.model)
        assert {member: value or b"" for member, value in items} == self.model
        assert self.dict.footprint == self.dict.used_memory

    def teardown(self) -> None:
        if hasattr(self, "dict"):
            del self.dict
        assert live_blocks() == self.blocks


DictMachine.TestCase.settings = settings(
    max_examples=scaled(20, 60), stateful_step_count=40, deadline=None
)
TestDict = DictMachine.TestCase


@pytest.mark.parametrize("has_values", [False, True])
def test_growing_and_shrinking_over_several_segments(has_values: bool) -> None:
    table = DictProbe(has_values, grow_at=2, shrink_at=1)
    small = table.used_memory
    for n in range(6000):
        assert table.set(b"%d" % n, b"v%d" % n)
    table.check()
    assert table.buckets > 512 * 4
    assert table.get(b"5999") == (b"v5999" if has_values else b"")
    for n in range(6000):
        assert table.remove(b"%d" % n)
        if n % 500 == 0:
            table.check()
    table.check()
    assert table.buckets == 1
    assert table.used_memory == small


def test_a_scan_without_changes_finds_each_member_once() -> None:
    for count in (0, 1, 10, 11, 700, 3000):
        table = DictProbe(grow_at=3, shrink_at=1)
        for n in range(count):
            table.set(b"%d" % n)
        found: list[bytes] = []
        cursor = -1
        while cursor:
            cursor, some = table.scan(max(cursor, 0))
            found += [member for member, _ in some]
        assert sorted(found) == sorted(b"%d" % n for n in range(count))


def test_a_random_member_is_a_fair_choice() -> None:
    """100,000 random draws from 100 members pass a chi-square test for uniformity."""
    table = DictProbe()
    for n in range(100):
        table.set(b"%d" % n)
    state = 12345
    counts: Counter[bytes] = Counter()
    for _ in range(100_000):
        state = (state * 6364136223846793005 + 1442695040888963407) % 2**64
        counts[table.random(state)[0]] += 1
    assert len(counts) == 100
    assert sum((count - 1000) ** 2 / 1000 for count in counts.values()) < 160


def test_a_member_costs_a_few_bytes_more_than_it_has() -> None:
    table = DictProbe()
    for n in range(100_000):
        table.set(b"member:%06d" % n)
    assert table.used_memory < 100_000 * (13 + 7)


def test_no_member_of_an_empty_dict() -> None:
    with pytest.raises(IndexError):
        DictProbe().random(1)


@pytest.mark.parametrize("rules", [{}, {"grow_at": 100, "shrink_at": 40, "inline_max": 240}])
@pytest.mark.parametrize("share", [0, 0.01, 0.5, 1])
@pytest.mark.parametrize("count", [0, 7, 300, 6000])
def test_a_filtered_set_has_the_wanted_members_and_a_fitting_table(count, share, rules):
    """With the larger rules, a bucket exceeds the scratch space in which records are gathered."""
    probe, random, blocks = DictProbe(False, **rules), Random(count), live_blocks()
    members = [b"%d" % at + b"x" * random.choice([0, 100, 235, 300]) for at in range(count)]
    for member in members:
        probe.set(member)
    wanted = {member for member in members if random.random() < share}
    probe.keep_only(wanted)
    probe.check()
    assert sorted(member for member, _ in probe.items()) == sorted(wanted)
    assert probe.used_memory == probe.footprint
    assert probe.buckets <= max(len(wanted) // 4, 1)
    probe.free_detached()
    assert live_blocks() == blocks


def test_a_copy_in_scan_order_does_not_slow_down_random_draws():
    """That order crowds a few buckets while the copy is small."""
    original, copy = DictProbe(), DictProbe()
    for n in range(50_000):
        original.set(b"%d" % n)
    cursor, peak = None, 0
    while cursor != 0:
        cursor, found = original.scan(cursor or 0)
        for member, _ in found:
            copy.set(member)
        peak = max(peak, copy.largest)
    copy.check()
    assert copy.largest < 3 * original.largest < peak


@pytest.mark.parametrize("rules", [{}, {"grow_at": 100, "shrink_at": 40}, {"inline_max": 3}])
@pytest.mark.parametrize("seed", [(1, 2), (3, 4)])
def test_an_intersection_finds_the_common_members_for_any_two_sizes(rules, seed):
    """Either table may be the finer one, or be half split. A bucket may exceed a group."""
    random, sizes = Random(1), [0, 1, 10, 11, 25, 160, 161, 250, 320, 700, 1500]
    sets = [DictProbe(**rules, seed=one) for one in [(1, 2)] * len(sizes) + [seed] * len(sizes)]
    for probe, size in zip(sets, sizes * 2, strict=True):
        for number in random.sample(range(2 * size + 200), size):
            probe.set(b"%d" % number)
    for probe in sets[: len(sizes)]:
        for other in sets[len(sizes) :]:
            common = [member for member, _ in probe.items() if other.get(member) is not None]
            assert probe.common(other) == common
            assert probe.common(other, 3) == common[:3]
