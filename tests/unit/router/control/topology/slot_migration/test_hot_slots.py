"""Tests how the router finds hot keys that cross-shard commands keep using together.

Such keys are candidates for moving to one shard.
"""

from __future__ import annotations

from itertools import count
from random import Random

from protocol.slots import key_slot
from router.control.topology.slot_migration.hot_slots import HotSlots

WAIT = key_slot(b"wait")


def asked_after(commands, shard_of=lambda slot: int(slot != WAIT), seconds_apart=0):
    asked = []
    hot = HotSlots(shard_of, count(1, seconds_apart).__next__, lambda *what: asked.append(what))
    for keys in commands:
        hot.note(map(key_slot, keys))
    return asked


def test_a_hot_group_belongs_in_the_shard_that_has_most_of_it():
    hot = [b"wait", b"active", b"events"]
    asked = asked_after([*hot, b"job:%d" % number] for number in range(500))
    assert asked == [(sorted(map(key_slot, hot)), 1)]


def test_keys_that_are_together_already_need_nothing():
    assert not asked_after([[b"active", b"events"]] * 500)


def test_keys_that_are_seldom_used_stay():
    assert not asked_after([[b"wait", b"active"]] * 500, seconds_apart=1)


def test_hot_keys_with_changing_partners_stay():
    random, accounts = Random(1), [b"account:%d" % number for number in range(20)]
    assert not asked_after((random.sample(accounts, 2) for _ in range(5000)), lambda slot: slot % 2)


def test_the_lists_of_many_consumers_join_their_queue_in_one_move():
    lists = [b"working:%d" % number for number in range(100)]
    asked = asked_after([b"wait", own] for own in lists * 11)
    assert asked == [(sorted({WAIT, *map(key_slot, lists)}), 0)]


def test_partners_that_change_every_time_stay():
    assert not asked_after([b"wait", b"working:%d" % number] for number in range(5000))


def test_the_consumers_of_a_quiet_queue_stay():
    commands = [[b"wait", b"working:%d" % (number % 4)] for number in range(500)]
    assert not asked_after(commands, seconds_apart=0.2)


def test_a_hot_slot_is_not_dragged_away_by_its_partners():
    commands = [[b"wait", b"working:%d" % (number % 3)] for number in range(3000)]
    assert {shard for _, shard in asked_after(commands)} == {0}
