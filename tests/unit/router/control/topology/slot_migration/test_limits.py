"""Which plans are admitted, and how their batches are cut, against two fake shards."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from router.config import Config
from router.control.maintenance.scheduler import Scheduler
from router.control.topology.retry import Immovable, Refused
from router.control.topology.slot_migration import limits
from router.control.topology.slot_migration.move_job import Job
from router.control.topology.slot_migration.needs import SlotSize

MB = 1 << 20
STRINGS, HASHES = SlotSize(MB), SlotSize(MB, MB, pinned=MB)


class Rig:
    """Each shard starts with 512 slots of 1 MB. Slots move from shard 1 unless told otherwise."""

    def __init__(self, monkeypatch):
        self.sizes, self.owners = [STRINGS] * 1024, [1] * 512 + [0] * 512
        blank = {"slack": 50 * MB, "indexes": 0, "databases": 0, "maximum": 0, "room": 0}
        self.memory = [{**blank, "arrays": []} for _ in range(2)]
        self.is_scattered = True  # each slot's collections touch every page of their shard
        self.spare, self.compactions = 1024 * MB, 0
        self.shards = [SimpleNamespace(index=index, epoch=0) for index in range(2)]
        page = SimpleNamespace(shard=lambda *_: 512 * MB, total=lambda _: 1024 * MB)
        supervisor = SimpleNamespace(shards=self.shards, plan=SimpleNamespace(page=page))
        supervisor.workers = [None]
        self.config = Config()
        self.limits = limits.Limits(self.config, supervisor, Scheduler(), None)
        self.job = Job(1, [], 1, 0, state="moving", is_admitted=True)
        monkeypatch.setattr(limits, "ask", self.ask)
        monkeypatch.setattr(limits, "spare_memory", lambda: self.spare)
        monkeypatch.setattr(limits, "WAIT_SECONDS_MAX", 0)

    async def ask(self, shard, message):
        memory = self.memory[shard.index]
        if message["op"] == "slots-measure":
            return [self.sizes[slot] for slot in message["slots"]]
        if message["op"] == "slots-pinned":
            own = [self.sizes[slot].pinned for slot in message["slots"]]
            return [640 * MB] + [0] * (len(own) - 1) if self.is_scattered else own
        if message["op"] == "slots-compact" and (message["spare"] or not self.is_scattered):
            self.compactions += 1
            self.spare += memory["slack"] - message["slack"]
            memory["slack"] = message["slack"]
        return dict(memory)

    def assess(self, slots=range(512), target=0, count=2):
        return asyncio.run(self.limits.assess(self.owners, [(slots, target)], count))

    def fit(self, slots=range(512), target=0):
        pair = self.shards[1 - target], self.shards[target]
        return asyncio.run(self.limits.fit(self.job, *pair, list(slots)))

    def move(self, slots=range(512), target=0):
        while slots:
            count, size = self.fit(slots, target)
            reused = min(self.memory[target]["slack"] - 50 * MB, size.total)
            self.memory[target]["slack"] -= reused
            self.memory[1 - target]["slack"] += size.total
            self.spare -= size.total - reused
            assert self.spare >= 0
            self.owners[slots[0] : slots[0] + count], slots = [target] * count, slots[count:]
            self.limits.moved(self.shards[1 - target], self.shards[target], size.total)
            asyncio.run(self.limits.reclaim(self.job, self.shards[1 - target], size))


@pytest.fixture
def rig(monkeypatch):
    return Rig(monkeypatch)


@pytest.mark.parametrize(("size", "needed_mb"), [(STRINGS, 33), (HASHES, 704)])
def test_a_plan_finishes_with_exactly_the_memory_that_it_asks_for(rig, size, needed_mb):
    rig.sizes = [size] * 1024
    rig.spare = rig.assess().memory_needed - 1
    assert (rig.spare + 1) // MB == needed_mb
    assert ", 1 MB missing" in rig.assess().refusal
    assert "restart the server with 'shards 1'" in rig.assess(count=1).refusal
    rig.spare += 1
    assert not rig.assess().refusal
    rig.move()
    assert bool(rig.compactions) == (size is STRINGS)


@pytest.mark.parametrize(
    ("limit_mb", "index_mb", "ending"),
    [
        (2000, 0, "or save and restart the server with 'shards 3'"),
        (2000, 200, "or save and restart the server with 'shards 3' and 'maxmemory 1411mb'"),
        (1236, 0, "800 MB, then save and restart the server with 'shards 3' and 'maxmemory 800mb'"),
        (200, 0, "too low for 3 shards, even after a restart"),
    ],
)
def test_the_advised_restart_fits(rig, monkeypatch, limit_mb, index_mb, ending):
    monkeypatch.setattr(limits, "memory_bytes", lambda: limit_mb * MB)
    rig.sizes, rig.spare, rig.config.values["maxmemory"] = [HASHES] * 1024, MB, 1024 * MB
    rig.memory[1]["indexes"] = index_mb * MB
    assert rig.assess(range(128), 2, 3).refusal.endswith(ending)


def test_the_advised_restart_leaves_an_automatic_maxmemory_alone(rig, monkeypatch):
    monkeypatch.setattr(limits, "memory_bytes", lambda: 1236 * MB)
    rig.sizes, rig.spare, rig.config.values["maxmemory-auto"] = [HASHES] * 1024, MB, True
    refusal = rig.assess(range(128), 2, 3).refusal
    assert refusal.endswith("800 MB, then save and restart the server with 'shards 3'")


def test_empty_slots_join_a_batch_up_to_the_next_obstacle(rig):
    rig.sizes = [()] * 1024
    rig.sizes[100] = SlotSize(20 * MB, element=20 * MB)
    assert rig.fit()[0] == 100
    with pytest.raises(Immovable):
        rig.fit(range(100, 512))


def test_collections_that_stay_pin_the_pages_of_strings(rig):
    rig.sizes[400:512] = [HASHES] * 112
    assert rig.assess(range(400)).memory_needed > 400 * MB


@pytest.mark.parametrize("size", [HASHES, SlotSize(MB, pinned=MB // 16)])
@pytest.mark.parametrize("unused_mb", [0, 300])
def test_collections_on_their_own_pages_need_little(rig, size, unused_mb):
    rig.sizes, rig.is_scattered = [size] * 1024, False
    rig.config.values["maxmemory"] = (1024 + unused_mb) * MB
    rig.spare = rig.assess().memory_needed
    assert rig.spare < 40 * MB
    rig.move()


def test_a_plan_whose_collections_stay_behind_for_a_while_finishes(rig):
    rig.sizes[511], rig.is_scattered = SlotSize(8 * MB, pinned=8 * MB), False
    rig.spare = rig.assess().memory_needed
    assert rig.spare < 80 * MB
    rig.is_scattered = True
    assert rig.assess().memory_needed > 500 * MB
    rig.is_scattered = False
    rig.move()


def test_a_plan_leaves_room_to_reach_maxmemory(rig):
    rig.sizes = [HASHES] * 1024
    rig.config.values["maxmemory"] = 1424 * MB
    assert "80 MB missing" in rig.assess().refusal
    rig.config.values["maxmemory"] = 1 << 40  # out of reach in any case
    assert rig.assess().refusal
    assert not rig.assess(range(10)).refusal


@pytest.mark.parametrize("refilled_mb", [0, 10])
def test_a_move_that_the_watchdog_stops_can_go_back(rig, refilled_mb):
    rig.sizes, rig.spare = [HASHES] * 1024, 400 * MB
    rig.config.values["maxmemory"] = 1124 * MB
    with pytest.raises(Refused, match="stopped at slot"):
        rig.move()
    moved = range(rig.owners.index(1))
    assert len(moved) > 200
    assert rig.spare > 100 * MB
    rig.memory[1]["slack"] -= refilled_mb * MB
    rig.spare = 20 * MB if refilled_mb else rig.spare
    assert not rig.assess(moved, 1).refusal
    rig.job = Job(2, [], 1, 0, state="moving", is_admitted=True)
    rig.move(moved, 1)


def test_slack_that_clients_cause_is_not_counted_as_reusable(rig):
    rig.sizes = [HASHES] * 1024
    before = rig.assess()
    rig.memory[0]["slack"] += 500 * MB
    assert rig.assess() == before


def test_a_batch_shrinks_with_the_free_memory(rig):
    assert rig.fit()[0] == 32
    rig.spare = 20 * MB
    assert rig.fit()[0] == 5
    rig.spare = 0
    with pytest.raises(Refused, match="memory limit"):
        rig.fit()


def test_empty_slots_need_nothing(rig):
    rig.sizes, rig.spare = [()] * 1024, -MB
    assert (rig.assess(count=1).refusal, rig.fit()[0]) == ("", 512)


@pytest.mark.parametrize(
    ("size", "reason"),
    [
        (SlotSize(200 * MB), "transit-memory-budget"),
        (SlotSize(20 * MB, element=limits.ELEMENT_BYTES_MAX + 1), "shardctl move 3 --to"),
        (SlotSize(3 * MB, whole=limits.WHOLE_BYTES_MAX + 1), "shardctl move 3 --to"),
    ],
)
def test_a_slot_that_cannot_move_is_found_before_it_is_copied(rig, size, reason):
    rig.sizes[3], rig.config.values["transit-memory-budget"] = size, 100 * MB
    assert rig.fit()[0] == 3
    with pytest.raises(Immovable, match=reason):
        rig.fit(range(3, 512))
    assert reason in rig.assess(count=1).refusal
    assert list(rig.assess().immovable) == [3]


@pytest.mark.parametrize("piece", ["element", "whole"])
def test_a_value_copied_in_one_step_needs_nine_times_its_size(rig, piece):
    rig.sizes[0] = SlotSize(100 * MB, **{piece: 100 * MB})
    rig.job.is_forced, rig.spare = True, 900 * MB
    with pytest.raises(Refused, match="free memory"):
        rig.fit()
    rig.spare = 950 * MB
    assert rig.fit()[0] == 1


def test_a_batch_leaves_room_for_its_largest_piece(rig):
    rig.sizes[0], rig.spare = SlotSize(10 * MB, element=10 * MB), 100 * MB
    assert rig.fit()[0] == 4  # of the 16 in a quarter of the free memory, halved until they fit


def test_a_full_server_with_indexes_merges_but_does_not_split(rig):
    rig.sizes, rig.config.values["maxmemory"] = [SlotSize(MB, MB)] * 1024, 1024 * MB
    for memory in rig.memory:
        memory |= {"maximum": 1024 * MB, "indexes": 200 * MB}
    assert "100 MB missing; raise maxmemory" in rig.assess(range(128), 2, 3).refusal
    assert not rig.assess(count=1).refusal
    rig.move()


def test_index_entries_need_free_memory_without_maxmemory_too(rig):
    rig.sizes, rig.spare = [SlotSize(MB, MB)] * 1024, 100 * MB
    assert not rig.assess().refusal
    rig.memory[1]["indexes"] = 200 * MB
    assert "free memory" in rig.assess().refusal


@pytest.mark.parametrize("present", [[], list(range(1000, 2000))])
def test_databases_that_are_new_to_the_target_need_free_memory(rig, present):
    rig.memory[1] |= {"databases": 200 * MB, "arrays": list(range(1000))}
    rig.spare, rig.memory[0]["arrays"] = 150 * MB, present
    assert "free memory" in rig.assess().refusal
    with pytest.raises(Refused, match="free memory"):
        rig.fit()
    rig.memory[0]["arrays"] = list(range(900))
    assert (rig.assess().refusal, rig.fit()[0]) == ("", 32)


def test_auto_unite_copies_no_large_element(rig):
    rig.job.is_optional = True
    assert rig.fit([0])[0] == 1
    rig.sizes[0] = SlotSize(3 * MB, element=3 * MB)
    assert rig.fit([0])[0] == 0
