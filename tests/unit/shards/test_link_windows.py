"""Tests which writes to a time series with compaction rules need a transaction.

A sample changes no other key if it falls in the current bucket of every rule. That time range is
the "window", and writes inside it need no transaction. For example, with current buckets of 20-29
and 0-24, the window is 20-24.
"""

from __future__ import annotations

import os
import time

import pytest

from shards.series_tables.link_windows import Announcement, GracePeriod, join_windows
from shards.series_tables.links import moving_keys, needs_plan, renew_marks
from tests.support.datasets import ask
from tests.support.shard import TABLE, Shard, call_in
from tests.support.slots import slot

HOUR = 3_600_000


@pytest.fixture(autouse=True)
def shard():
    renew_marks()
    join_windows(0)
    shard = Shard()
    run(shard, "TS.CREATE raw; TS.CREATE fine; TS.CREATE coarse")
    run(shard, "TS.CREATERULE raw fine AGGREGATION sum 10")
    run(shard, "TS.CREATERULE raw coarse AGGREGATION sum 25; TS.ADD raw 22 1")
    publish(shard)
    yield shard
    renew_marks()


def run(shard, lines):
    return [ask(shard, *line.split()) for line in lines.split("; ")][-1]


def publish(shard):
    call_in(shard.context, "SHARDIS.WINDOWS", "raw", "fine")


def is_planned(line):
    args = line.encode().split()
    return needs_plan(TABLE, TABLE.lookup(args), args)


@pytest.mark.parametrize(
    "form",
    [
        "TS.ADD raw {} 1",
        "TS.MADD other 99 1 fine 99 1 raw {} 1",
        "TS.INCRBY raw 1 RETENTION 5 timestamp {} LABELS TIMESTAMP 99",
    ],
)
def test_only_samples_outside_the_open_buckets_need_a_plan(form):
    assert [at for at in range(40) if not is_planned(form.format(at))] == [20, 21, 22, 23, 24]
    for at, expected in ((19, set()), (24, set()), (25, {b"raw"})):
        args = form.format(at).encode().split()
        assert moving_keys(TABLE, [(TABLE.table[args[0].decode()], args)]) == expected


@pytest.mark.parametrize(
    "change",
    ["TS.ADD raw 30 nan", "TS.DEL raw 0 22", "TS.DELETERULE raw fine", "RENAME coarse raw"],
)
def test_a_window_is_forgotten_when_it_may_move(shard, change):
    run(shard, change)
    assert is_planned("TS.ADD raw 23 1")


def test_a_window_fits_the_series_of_every_database(shard):
    for line in ("CREATE fine", "ADD raw 1 1", "CREATERULE raw fine AGGREGATION sum 22"):
        shard.call(*f"TS.{line}".split(), database=5)
    publish(shard)
    assert [at for at in range(40) if not is_planned(f"TS.ADD raw {at} 1")] == [20, 21]


@pytest.mark.parametrize("keys", [[b"raw"], None])
def test_an_announced_key_needs_a_plan_until_all_have_retracted(keys):
    for announcement in [Announcement(keys), Announcement(keys)]:
        assert is_planned("TS.ADD raw 23 1")
        assert is_planned("TS.ADD fine 23 1") == (keys is None)
        announcement.retract()
    assert not is_planned("TS.ADD raw 23 1")


def test_a_crashed_worker_holds_up_nobody():
    (routed, tell), (told, leave) = os.pipe(), os.pipe()
    if not (child := os.fork()):
        join_windows(1)
        Announcement([b"raw"])
        is_planned("TS.ADD other 1 1")
        os.write(tell, b".")
        os.read(told, 1)
        os._exit(0)
    os.read(routed, 1)
    grace = GracePeriod()
    was_waiting = not grace.has_passed()
    os.write(leave, b".")
    os.waitpid(child, 0)
    for descriptor in routed, tell, told, leave:
        os.close(descriptor)
    assert was_waiting
    assert grace.has_passed()
    assert is_planned("TS.ADD raw 23 1")
    join_windows(1)
    assert not is_planned("TS.ADD raw 23 1")


def test_the_current_time_fits_a_window_that_lasts_long_enough(shard):
    now = time.time_ns() // 1_000_000
    assert is_planned("TS.ADD raw * 1")
    assert is_planned("TS.INCRBY raw 1")
    run(shard, f"DEL raw; TS.ADD raw {now} 1")
    run(shard, f"TS.CREATERULE raw fine AGGREGATION sum {2 * HOUR} {now - HOUR}")
    publish(shard)
    assert not is_planned("TS.ADD raw * 1")
    assert not is_planned("TS.INCRBY raw 1")


def test_a_delayed_append_at_the_current_time_stays_in_its_window(shard):
    end = shard.now_ms + 1000
    run(shard, "DEL raw; TS.ADD raw * 1; TS.CREATERULE raw fine AGGREGATION sum 1000")
    shard.executor.runner.set_slots(bytes(one == slot(b"raw") for one in range(16384)))
    shard.now_ms += 5000
    assert run(shard, "TS.ADD raw * 1") == b"%d" % (end - 16)
    assert run(shard, "TS.MADD raw * 1") == [b"%d" % (end - 15)]
    assert run(shard, "TS.INCRBY raw 1") == b"%d" % (end - 14)


def test_an_append_that_a_first_rule_has_overtaken_is_not_backdated(shard):
    run(shard, "DEL raw; TS.ADD raw * 1; TS.CREATERULE raw fine AGGREGATION sum 1000")
    shard.executor.runner.set_slots(bytes(one == slot(b"raw") for one in range(16384)))
    shard.now_ms += HOUR
    assert shard.call("TS.ADD", "raw", "*", 1).startswith(b"-TRYAGAIN")
