"""How a slot move's batches are cut to the memory limits, against a fake source shard."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from router.config import Config
from router.control.maintenance.scheduler import Scheduler
from router.control.topology.retry import Immovable, Refused
from router.control.topology.slot_migration import limits
from router.control.topology.slot_migration.move_job import Job

MB = 1 << 20
USED = 1024 * MB


class Rig:
    def __init__(self, monkeypatch):
        self.sizes = [[MB, 0, 0, 0] for _ in range(512)]
        self.memory = {"slack": 50 * MB, "indexes": 0, "databases": 0, "maximum": 0, "room": 0}
        self.memory["arrays"], self.target_arrays = [], []
        self.spare, self.can_compact, self.compactions = USED, True, 0
        self.shard = SimpleNamespace(index=0, epoch=0, name="shard 0", leaving=False)
        self.target, self.target_slack = SimpleNamespace(index=1, epoch=0), 50 * MB
        page = SimpleNamespace(shard=lambda index, _: 0 if index else USED, total=lambda _: USED)
        supervisor = SimpleNamespace(
            shards=[self.shard, self.target], plan=SimpleNamespace(page=page)
        )

        async def ask_all(shards, _):
            return [self.memory for _ in shards]

        supervisor.ask = ask_all
        self.config = Config()
        self.limits = limits.Limits(self.config, supervisor, Scheduler())
        self.job = Job(1, [], 1, 0, state="moving")
        monkeypatch.setattr(limits, "ask", self.ask)
        monkeypatch.setattr(limits, "spare_memory", lambda: self.spare)
        monkeypatch.setattr(limits, "WAIT_SECONDS_MAX", 0)

    async def ask(self, shard, message):
        if shard is self.target:
            return {"slack": self.target_slack, "databases": 0, "arrays": self.target_arrays}
        if message["op"] == "slots-measure":
            return [self.sizes[slot] for slot in message["slots"]]
        if message["op"] == "slots-compact":
            self.compactions += 1
            if self.can_compact:
                self.memory["slack"] = message["slack"]
        return dict(self.memory)

    def fit(self, first=0):
        slots = list(range(first, 512))
        return asyncio.run(self.limits.fit(self.job, self.shard, self.target, slots))[0]

    def fit_optional(self):
        return asyncio.run(self.limits.fit_optional(self.job, self.shard, self.target, [0]))

    def move(self):
        size = self.fit() * MB
        self.memory["slack"] += size
        self.limits.moved(self.shard, size)
        asyncio.run(self.limits.reclaim(self.job, self.shard))


@pytest.fixture
def rig(monkeypatch):
    return Rig(monkeypatch)


def test_a_batch_shrinks_with_the_free_memory(rig):
    assert rig.fit() == 32
    rig.spare = 10 * MB
    assert rig.fit() == 5
    rig.spare = 0
    with pytest.raises(Refused, match="container's memory limit"):
        rig.fit()


def test_the_source_compacts_before_it_has_grown_by_a_tenth(rig):
    for _ in range(16):
        assert rig.memory["slack"] - 50 * MB + rig.fit() * MB < USED / 10
        rig.move()
    assert 0 < rig.compactions < 16


@pytest.mark.parametrize("is_leaving", [False, True])
def test_a_source_that_cannot_compact_stops_the_move_unless_it_leaves(rig, is_leaving):
    rig.can_compact, rig.shard.leaving = False, is_leaving
    for _ in range(3):
        rig.move()
    if is_leaving:
        assert rig.fit()
        return
    with pytest.raises(Refused, match="shardctl restart"):
        rig.fit()
    rig.config.values["transit-memory-budget"] = 200 * MB
    assert rig.fit()


def test_slack_that_only_changes_shards_does_not_stop_the_move(rig):
    rig.can_compact = False
    for _ in range(8):
        rig.move()
        rig.target_slack -= 32 * MB
    assert rig.fit()


def test_slack_that_clients_cause_does_not_stop_the_move(rig):
    rig.can_compact = False
    rig.fit()
    rig.memory["slack"] += 500 * MB
    rig.move()
    assert rig.fit()


@pytest.mark.parametrize(
    ("size", "reason"),
    [
        ([900 * MB, 0, 0, 0], "free memory to copy slot 3"),
        ([20 * MB, 0, limits.ELEMENT_BYTES_MAX + 1, 0], "shardctl move 3 --to"),
        ([3 * MB, 0, 0, limits.WHOLE_BYTES_MAX + 1], "shardctl move 3 --to"),
    ],
)
def test_a_slot_that_cannot_move_is_found_before_it_is_copied(rig, size, reason):
    rig.sizes[3] = size
    assert rig.fit() == 3
    with pytest.raises(Immovable, match=reason):
        rig.fit(3)
    with pytest.raises(Refused, match=reason):
        asyncio.run(rig.limits.require_all(rig.shard, list(range(512)), is_automatic=False))


def test_only_an_operator_moves_a_slot_beyond_the_usual_limits(rig):
    rig.sizes[0] = [200 * MB, 0, 0, 200 * MB]
    rig.job.is_forced, rig.spare = True, 2 * USED
    assert rig.fit() == 1
    rig.job.is_automatic = True
    with pytest.raises(Immovable, match="transit-memory-budget"):
        rig.fit()


@pytest.mark.parametrize("size", [[100 * MB, 0, 100 * MB, 0], [100 * MB, 0, 0, 100 * MB]])
def test_a_value_copied_in_one_step_needs_nine_times_its_size(rig, size):
    rig.sizes[0], rig.job.is_forced, rig.spare = size, True, 900 * MB
    with pytest.raises(Immovable, match="free memory"):
        rig.fit()
    rig.spare = 950 * MB
    assert rig.fit() == 1


def test_a_batch_leaves_room_for_its_largest_piece(rig):
    rig.sizes[0], rig.spare = [10 * MB, 0, 10 * MB, 0], 100 * MB
    assert rig.fit() == 7


def test_indexes_must_not_outgrow_maxmemory(rig):
    rig.sizes = [[MB, MB, 0, 0] for _ in range(512)]
    rig.memory |= {"maximum": 2 * USED, "indexes": 300 * MB, "room": 400 * MB}
    assert (rig.fit(), asyncio.run(rig.limits.shortage(1))) == (32, None)
    rig.memory["room"] = 100 * MB
    assert (rig.fit(), asyncio.run(rig.limits.shortage(1))) == (2, limits.NO_ROOM_FOR_INDEXES)
    rig.memory["room"] = 30 * MB
    with pytest.raises(Refused, match="raise maxmemory"):
        rig.fit()


def test_empty_slots_join_a_batch_up_to_the_next_obstacle(rig):
    rig.sizes = [[] for _ in range(512)]
    assert rig.fit() == 512
    rig.sizes[100] = [20 * MB, 0, 20 * MB, 0]
    assert rig.fit() == 100
    with pytest.raises(Immovable):
        rig.fit(100)


def test_a_move_waits_for_the_source_only_once_enough_has_left(rig):
    rig.fit()
    assert not rig.limits.moved(rig.shard, limits.NEGLIGIBLE_BYTES)
    assert rig.limits.moved(rig.shard, 1)


def test_index_entries_need_free_memory_without_maxmemory_too(rig):
    rig.sizes = [[MB, MB, 0, 0] for _ in range(512)]
    rig.memory["indexes"], rig.spare = 200 * MB, 100 * MB
    assert (rig.fit(), rig.fit_optional()) == (2, True)
    rig.sizes[0] = [20 * MB, 20 * MB, 0, 0]
    assert not rig.fit_optional()
    with pytest.raises(Immovable, match="free memory"):
        rig.fit()
    with pytest.raises(Refused, match="free memory"):
        asyncio.run(rig.limits.require_all(rig.shard, [0], is_automatic=False))
    rig.memory["indexes"] = MB
    assert rig.fit() == 13


@pytest.mark.parametrize("present", [[], list(range(1000, 2000))])
def test_databases_that_are_new_to_the_target_need_free_memory(rig, present):
    rig.memory |= {"databases": 200 * MB, "arrays": list(range(1000))}
    rig.spare, rig.target_arrays = 150 * MB, present
    assert not rig.fit_optional()
    with pytest.raises(Refused, match="free memory"):
        rig.fit()
    rig.target_arrays = list(range(900))
    assert (rig.fit(), rig.fit_optional()) == (32, True)
