"""Compares the tree behind large sorted sets with a sorted Python list.

Most runs allow only four to eight entries per node, so that nodes split and merge on several
levels. Many members share a score, and some are long or empty. Every invariant is checked after
every step.
"""

from __future__ import annotations

import math
from random import Random

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from tests.probes.scoretree import ZsetProbe

from shards.memory.allocation import live_blocks
from tests.support.soak import scaled

members = st.one_of(
    st.integers(0, 60).map(lambda n: b"m%d" % n),
    st.sampled_from([b"", b"\0", b"\xff", b"m", b"m\0", b"x" * 255, b"x" * 300]),
)
scores = st.one_of(
    st.integers(-3, 3).map(float), st.sampled_from([math.inf, -math.inf, 0.5, -0.0, 1e300, 5e-324])
)
score_ends = st.tuples(scores, st.booleans())
lex_ends = st.one_of(
    st.sampled_from([b"-", b"+"]),
    st.builds(lambda kind, member: kind + member, st.sampled_from([b"[", b"("]), members),
)
ranks = st.integers(0, 130)


def within_scores(
    item: tuple[bytes, float], first: tuple[float, bool], last: tuple[float, bool]
) -> bool:
    above = item[1] > first[0] if first[1] else item[1] >= first[0]
    return above and (item[1] < last[0] if last[1] else item[1] <= last[0])


def within_lex(member: bytes, first: bytes, last: bytes) -> bool:
    if first == b"+" or last == b"-":
        return False
    above = first == b"-" or member > first[1:] or (first[:1] == b"[" and member == first[1:])
    return above and (
        last == b"+" or member < last[1:] or (last[:1] == b"[" and member == last[1:])
    )


class ZsetMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.blocks = live_blocks()

    @initialize(
        capacity=st.sampled_from([4, 4, 5, 8, 62]),
        one_score=st.booleans(),
        count=st.integers(0, 60),
    )
    def create(self, capacity: int, one_score: bool, count: int) -> None:
        # The low load factors make the hash table of members resize early.
        self.zset = ZsetProbe(grow_at=2, shrink_at=1, capacity=capacity)
        self.one_score = one_score
        self.model: dict[bytes, float] = {}
        self.stable: set[bytes] = set()
        self.scanned: set[bytes] = set()
        self.cursor = 0
        for n in range(count):
            self.set(b"m%d" % n, float(n % 7 - 3))

    def ordered(self) -> list[tuple[bytes, float]]:
        return sorted(self.model.items(), key=lambda item: (item[1], item[0]))

    def forget(self, gone: list[tuple[bytes, float]]) -> None:
        for member, _ in gone:
            del self.model[member]
            self.stable.discard(member)

    @rule(member=members, score=scores, more_follow=st.booleans())
    def set(self, member: bytes, score: float, more_follow: bool = False) -> None:
        score = 1.0 if self.one_score else score
        assert self.zset.set(member, score, more_follow) == (member not in self.model)
        self.model[member] = score

    @rule(start=st.integers(0, 100), count=st.integers(1, 40), step=st.integers(-2, 2))
    def set_many(self, start: int, count: int, step: int) -> None:
        for n in range(start, start + count):
            self.set(b"many:%d" % n, float(n * step), start % 2 == 1)

    @rule()
    def trim(self) -> None:
        self.zset.trim()

    @rule(member=members)
    def look_up(self, member: bytes) -> None:
        assert self.zset.score(member) == self.model.get(member)
        rank = self.zset.rank(member)
        if member in self.model:
            assert self.ordered()[rank or 0][0] == member
        else:
            assert rank is None

    @precondition(lambda self: self.model)
    @rule(data=st.data())
    def look_up_a_member(self, data: st.DataObject) -> None:
        self.look_up(data.draw(st.sampled_from(sorted(self.model))))

    @rule(member=members)
    def remove(self, member: bytes) -> None:
        assert self.zset.remove(member) == (member in self.model)
        if member in self.model:
            self.forget([(member, 0)])

    @rule(start=ranks, count=st.integers(1, 20), reverse=st.booleans())
    def by_rank(self, start: int, count: int, reverse: bool) -> None:
        order = self.ordered()[::-1] if reverse else self.ordered()
        assert self.zset.items(start, count, reverse=reverse) == order[start : start + count]

    @rule(first=score_ends, last=score_ends, reverse=st.booleans(), remove=st.booleans())
    def by_score(
        self, first: tuple[float, bool], last: tuple[float, bool], reverse: bool, remove: bool
    ) -> None:
        order = self.ordered()
        wanted = [item for item in order if within_scores(item, first, last)]
        assert self.zset.range(first, last, reverse=reverse) == (
            wanted[::-1] if reverse else wanted
        )
        assert self.zset.count(first, last) == len(wanted)
        if wanted:
            assert self.zset.count_below(first, last) == order.index(wanted[0])
        if remove:
            assert self.zset.remove_range(first, last) == len(wanted)
            self.forget(wanted)

    @precondition(lambda self: self.one_score and len(set(self.model.values())) <= 1)
    @rule(first=lex_ends, last=lex_ends, reverse=st.booleans(), remove=st.booleans())
    def by_lex(self, first: bytes, last: bytes, reverse: bool, remove: bool) -> None:
        wanted = [item for item in self.ordered() if within_lex(item[0], first, last)]
        assert self.zset.range(first, last, reverse=reverse) == (
            wanted[::-1] if reverse else wanted
        )
        assert self.zset.count(first, last) == len(wanted)
        if remove:
            assert self.zset.remove_range(first, last) == len(wanted)
            self.forget(wanted)

    @rule(first=ranks, count=st.integers(0, 30))
    def remove_ranks(self, first: int, count: int) -> None:
        gone = self.ordered()[first : first + count + 1]
        assert self.zset.remove_ranks(first, first + count) == len(gone)
        self.forget(gone)

    @rule(last=st.booleans())
    def pop(self, last: bool) -> None:
        order = self.ordered()
        assert self.zset.pop(last=last) == (order[-1 if last else 0] if order else None)
        if order:
            self.forget([order[-1 if last else 0]])

    @rule(step=st.integers(0, 2))
    def relocate(self, step: int) -> None:
        self.zset.relocate(step)

    @rule()
    def scan(self) -> None:
        if self.cursor == 0:
            self.stable = set(self.model)
            self.scanned = set()
        self.cursor, found = self.zset.scan(self.cursor)
        for member, score in found:
            assert self.model[member] == score
            self.scanned.add(member)
        if self.cursor == 0:
            assert self.stable <= self.scanned

    @rule()
    def copy(self) -> None:
        self.zset = self.zset.copy()

    @rule()
    def free_detached(self) -> None:
        self.zset.free_detached()
        self.model.clear()
        self.stable.clear()

    @invariant()
    def is_the_model(self) -> None:
        self.zset.check()
        assert len(self.zset) == len(self.model)
        assert self.zset.items() == self.ordered()

    def teardown(self) -> None:
        if hasattr(self, "zset"):
            del self.zset
        assert live_blocks() == self.blocks


ZsetMachine.TestCase.settings = settings(
    max_examples=scaled(40, 120), stateful_step_count=40, deadline=None
)
TestZset = ZsetMachine.TestCase


def test_the_height_grows_with_the_logarithm() -> None:
    zset = ZsetProbe()
    for n in range(20_000):
        zset.set(b"%d" % n, float(n * 7919 % 20_011))
    zset.check()
    assert zset.height == 2
    for n in range(0, 20_000, 2):
        zset.set(b"%d" % n, float(-n))
    zset.check()
    while len(zset):
        assert zset.pop() is not None
    zset.check()
    assert zset.height == 0


@pytest.mark.parametrize("capacity", [4, 7, 62])
@pytest.mark.parametrize("distinct", [40, 1_000_000])
def test_random_changes_of_a_tree_of_many_pages(capacity: int, distinct: int) -> None:
    """A sorted set's tree matches a dict while random writes grow it and shrink it again.

    `capacity` is the maximum number of entries per tree node. `distinct` is the number of possible
    scores, so a low value gives many ties.
    """
    chance = Random(capacity * distinct)
    zset = ZsetProbe(capacity=capacity)
    model: dict[bytes, float] = {}
    for step in range(6_000):
        member = b"%d" % chance.randrange(600)
        if chance.random() < (0.8 if step < 3_000 else 0.2):
            model[member] = float(chance.randrange(distinct))
            # Regression: on a score change, the search for the new position stopped at the member's
            # old entry.
            zset.set(member, model[member])
        else:
            assert zset.remove(member) == (model.pop(member, None) is not None)
        if step % 50 == 0:
            zset.check()
            assert zset.items() == sorted(model.items(), key=lambda item: (item[1], item[0]))


@pytest.mark.parametrize("step", [1, -1])
def test_scores_in_order_leave_full_pages(step: int) -> None:
    zset = ZsetProbe()
    for n in range(20_000):
        zset.set(b"%d" % n, float(n * step))
    zset.check()
    assert zset.leaves == math.ceil(20_000 / 62)


def test_scores_that_fall_towards_a_full_page_share_pages() -> None:
    """Regression: scores inserted in descending order each got a B-tree page of their own.

    Loading a snapshot can insert them in that order, if the sorted set was modified during the
    save.
    """
    falling, mixed = ZsetProbe(), ZsetProbe()
    scores = [*range(620), *range(20_000, 620, -1)]
    for n in scores:
        falling.set(b"%d" % n, float(n))
        mixed.set(b"%d" % n, float(n * 7919 % 20_011))
    falling.check()
    assert falling.footprint < mixed.footprint * 1.3


def test_removals_give_memory_back() -> None:
    """A sorted set's memory use shrinks when 49 of every 50 members are removed.

    The remaining members are spread evenly, so the tree has to merge its pages to free memory.
    """
    zset = ZsetProbe()
    for n in range(20_000):
        zset.set(b"%d" % n, float(n))
    for n in range(20_000):
        if n % 50:
            zset.remove(b"%d" % n)
    zset.check()
    assert zset.footprint < 400 * 40


def test_a_range_is_removed_over_whole_pages() -> None:
    zset = ZsetProbe(capacity=4)
    for n in range(2_000):
        zset.set(b"%04d" % n, float(n))
    assert zset.remove_range((10.0, True), (1_900.0, False)) == 1_890
    zset.check()
    assert zset.items(9, 3) == [(b"0009", 9.0), (b"0010", 10.0), (b"1901", 1901.0)]
    assert zset.remove_ranks(0, 5_000) == 110
    zset.check()
    assert len(zset) == 0


@pytest.mark.parametrize("length", [0, 254, 255, 256, 70_000])
def test_members_of_all_lengths(length: int) -> None:
    zset = ZsetProbe()
    zset.set(b"l" * length, 2.0)
    zset.set(b"small", 1.0)
    zset.check()
    assert zset.items(1) == [(b"l" * length, 2.0)]


@pytest.mark.parametrize("capacity", [3, 63])
def test_pages_of_no_possible_capacity(capacity: int) -> None:
    with pytest.raises(ValueError, match="capacity"):
        ZsetProbe(capacity=capacity)


def test_negative_zero_replaces_zero() -> None:
    zset = ZsetProbe()
    zset.set(b"m", 0.0)
    zset.set(b"m", -0.0)
    score = zset.score(b"m")
    assert score is not None
    assert math.copysign(1, score) == -1


SCORES = {
    "equal": lambda chance: 7.0,
    "small integers": lambda chance: float(chance.randrange(-300, 300)),
    "timestamps": lambda chance: 1.7e12 + chance.randrange(10**6),
    "fractions": lambda chance: chance.random(),
    "extremes": lambda chance: chance.choice([0.0, -0.0, 5e-324, -math.inf, math.inf, 1e308, 1.0]),
}


@pytest.mark.parametrize("seed", range(scaled(1, 30)))
@pytest.mark.parametrize("longest", [0, 40, 400])
@pytest.mark.parametrize("kind", SCORES)
def test_every_score_keeps_its_bits_among_members_of_any_length(kind, longest, seed):
    """With so many members, some in one leaf share a tag and a bucket, and IDs are renumbered."""
    chance, zset, model = Random(seed), ZsetProbe(), {}
    names = [b"%d" % n + b"." * chance.randint(0, longest) for n in range(3000)]

    def compare():
        zset.check()
        expected = sorted(model.items(), key=lambda item: (item[1], item[0]))
        assert repr(zset.items()) == repr(expected)  # tells 0 from -0
        cursor, found = zset.scan(0)
        while cursor:
            cursor, more = zset.scan(cursor)
            found += more
        assert sorted(found) == sorted(expected)

    for member in chance.choices(names, k=8000):
        model[member] = SCORES[kind](chance)
        zset.set(member, model[member])
    compare()
    step = zset.relocate(0)
    while step:
        member = chance.choice(names)
        assert zset.remove(member) == (model.pop(member, None) is not None)
        step = zset.relocate(step)
    compare()
    for member in chance.sample(sorted(model), len(model) - 50):
        assert zset.remove(member)
        del model[member]
    compare()
    assert zset.footprint < 50 * (longest + 80)


def test_a_leaderboard_takes_little_more_than_its_names():
    chance, zset = Random(0), ZsetProbe()
    for n in range(100_000, 130_000):
        zset.set(b"player:%d" % n, chance.randrange(10**7))
    assert zset.footprint < 30_000 * (len(b"player:100000") + 17)


@pytest.mark.parametrize("capacity", [4, 62])
@pytest.mark.parametrize("count", [0, 1, 24, 25, 62, 63, 62 * 62 + 1, 24 * 512 + 1])
@pytest.mark.parametrize("load", [ZsetProbe.load, ZsetProbe.fill])
def test_a_bulk_load_builds_a_tree_that_can_change(capacity, count, load):
    """The counts fill a bucket, a leaf, a page and a segment."""
    zset, random = ZsetProbe(capacity=capacity), Random(count)
    for number in range(count):
        zset.set(b"m%d" % number, random.randrange(50))
    copy = ZsetProbe(capacity=capacity)
    load(copy, zset.items())
    copy.check()
    assert copy.items() == zset.items()
    assert copy.used_memory == copy.footprint
    for number in range(0, count, 2):
        assert copy.remove(b"m%d" % number)
        assert copy.set(b"n%d" % number, random.randrange(50))
    copy.check()


@pytest.mark.parametrize("longest", [3, 40, 255, 300])
@pytest.mark.parametrize("spread", [0, 200, 1e6, 1e300])
def test_filling_keeps_scores_of_any_width_and_members_of_any_length(longest, spread):
    random, blocks = Random(longest), live_blocks()
    names = sorted({random.randbytes(random.randint(0, longest)) for _ in range(1000)})
    scores = sorted(float(round(random.uniform(-spread, spread))) for _ in names)
    items, zset = list(zip(names, scores, strict=True)), ZsetProbe()
    zset.fill(items)
    zset.check()
    assert zset.items() == items
    assert [zset.score(name) for name in names] == scores
    del zset
    assert live_blocks() == blocks
