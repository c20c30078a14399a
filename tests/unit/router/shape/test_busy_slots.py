"""Which slots count as busy, where a resize puts them, and when `shards auto` corrects that."""

from dataclasses import replace
from random import Random

import pytest

from persistence.files.busy_file import BUSY_FILE, read_busy, write_busy
from protocol.slots import SLOTS, key_slot
from router.shape import trial
from router.shape.advisor import MERGE_TICKS, SPLIT_TICKS
from router.shape.busy_slots import Unit, busiest_share, find_busy, is_worthwhile, plan_around
from router.shape.correction import Correction
from router.shape.load import Load, Machine
from router.shape.traffic import Kind
from tests.support.traffic import cache, flow, script

QUEUE = key_slot(b"{q}")
HALF = (Unit(0.5, (QUEUE,)),)


def test_a_few_costly_scripts_outweigh_many_cheap_commands():
    requests = cache(100) + flow(Kind.DEPENDENT, "{q}a {q}b", 93, microseconds=50)
    assert find_busy([(0.9, requests)], key_slot) == (Unit(pytest.approx(0.5), (QUEUE,)),)


def test_each_shards_sample_counts_by_its_time():
    shards = [(0.6, script("{q}a")), (0.2, cache()), (0.2, cache()), (0.0, script("{idle}a"))]
    assert find_busy(shards, key_slot) == (Unit(pytest.approx(0.6), (QUEUE,)),)


@pytest.mark.parametrize(("count", "is_busy"), [(7, False), (8, True)])
def test_a_few_slow_requests_prove_nothing(count, is_busy):
    requests = cache(100) + flow(Kind.SPLIT, "{q}a", count, microseconds=1000)
    assert bool(find_busy([(1, requests)], key_slot)) == is_busy


def test_slots_that_requests_depend_on_stay_together():
    requests = script("wait active") + script("wait rare", 3) + script("wait once", 1)
    (unit,) = find_busy([(1, requests + cache(20))], key_slot)
    assert set(unit.slots) == {key_slot(key) for key in (b"wait", b"active", b"rare")}


@pytest.mark.parametrize(
    ("shares", "count", "pays"),
    [([], 3, False), ([0.05], 2, False), ([0.2], 2, True), ([0.5], 3, True), ([0.99], 4, False)],
)
def test_slots_are_uneven_only_if_that_pays(shares, count, pays):
    assert is_worthwhile(tuple(Unit(one, (n,)) for n, one in enumerate(shares)), count) == pays


def applied(owners, moves):
    after = list(owners)
    for slots, target in moves:
        for slot in slots:
            assert after[slot] == owners[slot] != target  # it moves once
            after[slot] = target
    return after


def test_the_busy_slot_moves_to_a_new_shard_instead_of_all_others():
    assert plan_around(HALF, [0] * SLOTS, [1] * SLOTS, 2, 2, ()) == [([QUEUE], 1)]


@pytest.mark.parametrize("seed", range(12))
def test_every_shard_gets_the_predicted_time(seed):
    rng = Random(seed)
    before, count = rng.randint(1, 4), rng.randint(2, 5)
    owners = [slot * before // SLOTS for slot in range(SLOTS)]
    slots = rng.sample(range(SLOTS), 6)
    units = (Unit(rng.uniform(0.05, 0.3), (slots.pop(), slots.pop())) for _ in range(1 + seed % 3))
    busy = tuple(sorted(units, reverse=True))
    after = applied(owners, plan_around(busy, owners, [1] * SLOTS, count, max(before, count), ()))
    rest = 1 - sum(unit.share for unit in busy)
    times = [rest * after.count(shard) / SLOTS for shard in range(count)]
    for unit in busy:
        (shard,) = {after[slot] for slot in unit.slots}
        times[shard] += unit.share
    assert max(after) < count
    assert max(times) == pytest.approx(busiest_share(busy, count), abs=0.01)


@pytest.mark.parametrize(
    ("share", "count", "is_alone"),
    [(0.16, 3, False), (0.18, 3, True), (0.36, 2, False), (0.39, 2, True), (0.1, 4, False)],
)
def test_a_half_filled_shard_gets_no_more_if_the_others_can_bear_it(share, count, is_alone):
    moves = plan_around((Unit(share, (QUEUE,)),), [0] * SLOTS, [1] * SLOTS, count, count, ())
    after = applied([0] * SLOTS, moves)
    assert (after.count(after[QUEUE]) == 1) == is_alone


def test_a_busy_slot_that_cannot_move_keeps_its_shard_to_itself():
    after = applied([0] * SLOTS, plan_around(HALF, [0] * SLOTS, [1] * SLOTS, 3, 3, {QUEUE, 7}))
    assert [slot for slot, owner in enumerate(after) if owner == 0] == sorted([7, QUEUE])


@pytest.mark.parametrize("text", ["", "shards 3\n0.5\n", "shards 3\nnan 1\n", "shards 3\n.5 16384"])
def test_the_stored_slots_apply_only_to_their_count_and_if_whole(tmp_path, text):
    write_busy(tmp_path, 3, HALF)
    assert (read_busy(tmp_path, 3), read_busy(tmp_path, 4)) == (list(HALF), ())
    (tmp_path / BUSY_FILE).write_text(text)
    assert not read_busy(tmp_path, 3)
    write_busy(tmp_path, 3, ())
    assert not list(tmp_path.iterdir())


LOPSIDED = Load(3, commands=500_000, work=1.0, shard_time=1.5, worker_time=2.0)


class Server:
    def __init__(self):
        self.correction, self.now, self.placed, self.changes = Correction(), 0, (), []

    def run(self, ticks, times=(1.0, 0.25, 0.25), measured=HALF, rate_when_placed=1.5):
        for _ in range(ticks):
            self.now += 1
            factor = rate_when_placed if self.placed else 1
            load = replace(LOPSIDED, commands=LOPSIDED.commands * factor)
            busy = self.correction.observe(Machine(8, 7, 3), load, times, self.now)
            if self.correction.is_due and self.correction.begin(measured, self.placed, self.now):
                busy = measured
            if busy is not None:
                self.placed = busy
                self.changes.append((self.now, busy))


def test_a_lasting_bottleneck_is_corrected_once():
    server = Server()
    for _ in range(5):
        server.run(SPLIT_TICKS - 1)
        server.run(1, times=(0.5, 0.5, 0.5))
    assert server.changes == []
    server.run(100_000)  # the queue's shard stays saturated
    assert server.changes == [(6 * SPLIT_TICKS, HALF)]


@pytest.mark.parametrize("times", [(0.69, 0.1, 0.1), (1.0, 0.61, 0.61)])
def test_without_both_a_saturated_and_an_idle_shard_nothing_moves(times):
    server = Server()
    server.run(100, times=times)
    assert server.changes == []


def test_the_slots_are_evened_out_once_the_queue_has_stopped():
    server = Server()
    server.run(20)
    server.run(trial.HOLD_SECONDS + SPLIT_TICKS, (0.9, 0.0, 0.9), (), rate_when_placed=1)
    assert [busy for _, busy in server.changes] == [HALF, ()]


def test_a_correction_that_does_harm_is_undone_and_retried_ever_more_rarely():
    server = Server()
    server.run(86_400, rate_when_placed=0.8)
    assert server.changes[:2] == [(SPLIT_TICKS, HALF), (SPLIT_TICKS + MERGE_TICKS, ())]
    assert server.changes[2][0] > trial.FAILED_HOLD_SECONDS
    assert len(server.changes) <= 6
