"""The policy of `shards auto`, on made-up traffic."""

from dataclasses import replace

import pytest

from protocol.declaration import has_several
from protocol.settings.key_groups import NO_GROUPS, Rule
from router.shape.classify import kind_of, needs_every_shard
from router.shape.forecast import Forecast
from router.shape.load import Load, Machine
from router.shape.policy import (
    advise_quiet,
    advise_several,
    advise_split,
    forecast_split,
    split_warning,
)
from router.shape.traffic import Kind, Request
from router.table import full_table
from tests.support.traffic import cache, flow, sample, script

TABLE = full_table()
TWO, EIGHT, LARGE = Machine(2, 1, 2), Machine(8, 7, 3), Machine(32, 18, 11)
BUSY = Load(commands=1_000_000, work=0.7, shard_time=0.95, worker_time=2.0)
QUEUE = "q:id q:wait q:job:@a"
PLAIN = Load(11, commands=50_000, work=0.2, shard_time=0.8, worker_time=1.2)


def split(machine, load, traffic, may_learn=True):
    return advise_split(machine, load, traffic, NO_GROUPS, may_learn=may_learn)


@pytest.mark.parametrize(
    ("names", "is_exec", "kind"),
    [
        ("GET", False, Kind.SPLIT),
        ("MGET", False, Kind.SPLIT),
        ("DBSIZE", False, Kind.SPLIT),
        ("SPOP DEL", True, Kind.EXEC),
        ("SET RENAME", True, Kind.DEPENDENT),
        ("BLMOVE", False, Kind.DEPENDENT),
        ("BRPOP", False, Kind.DEPENDENT),
        ("SORT", False, Kind.DEPENDENT),
        ("EVALSHA GET", False, Kind.DEPENDENT),
    ],
)
def test_requests_are_classified_by_their_declarations(names, is_exec, kind):
    commands = [TABLE[name] for name in names.split()]
    wide = [command for command in commands if has_several(command.keys)]
    assert kind_of(commands, wide, is_exec=is_exec) is kind
    assert needs_every_shard(commands) == (names == "DBSIZE")


@pytest.mark.parametrize("name", ["PFCOUNT", "SINTER", "XREAD", "SORT"])
def test_a_command_that_was_given_one_key_depends_on_no_other_shard(name):
    assert kind_of([TABLE["GET"], TABLE[name]], [], is_exec=True) is Kind.EXEC


def test_a_forecast_counts_what_would_span_shards():
    forecast = Forecast(sample(cache(10), script("a:@a a:@b", 310)), NO_GROUPS)
    assert forecast.share(Kind.DEPENDENT, 2) == pytest.approx(0.25)
    assert forecast.share(Kind.DEPENDENT, 10) == pytest.approx(0.45)
    assert forecast.overhead(1) == 0
    assert Forecast(sample(cache()), NO_GROUPS).speedup(4) == pytest.approx(4, rel=0.05)


def test_a_cache_spreads_over_the_spare_cpus():
    assert split(LARGE, BUSY, sample(cache())).shards == 11


@pytest.mark.parametrize(
    ("keys", "microseconds", "splits"),
    [
        ("day:@a hour:@b page:@c", 2, True),
        ("user:@a by-name", 3.5, True),
        ("a:@a b:@b", 0.3, False),
    ],
)
def test_transactions_split_unless_coordination_outweighs_them(keys, microseconds, splits):
    traffic = sample(flow(Kind.EXEC, keys, 600, microseconds))
    assert (split(LARGE, BUSY, traffic, may_learn=False).shards > 1) == splits


def test_unpipelined_clients_need_fewer_shards_than_workers():
    assert split(LARGE, replace(BUSY, worker_time=6), sample(cache())).shards == 7


def test_a_queue_beside_it_is_grouped_first():
    advice = split(LARGE, BUSY, sample(cache(), script(QUEUE, 600)))
    assert advice.shards > 4
    assert str(advice.groups) == "q: 1"


def test_configured_rules_are_not_extended():
    advice = split(LARGE, BUSY, sample(cache(), script(QUEUE, 600)), may_learn=False)
    assert advice.shards == 1
    assert "would depend on other shards" in advice.reason


@pytest.mark.parametrize(
    "traffic",
    [
        sample(script(QUEUE)),
        sample(script("pending working:@a")),
        sample(script("k:@a k:@b")),
        sample(flow(Kind.SPLIT, "leaderboard")),
        sample(script("limit:@a total")),
        sample([Request(Kind.DEPENDENT, (), everywhere=True)] * 50),
    ],
    ids=["queue", "lmove", "transfers", "one key", "shared counter", "scanning script"],
)
def test_serial_or_dependent_work_stays_on_one_shard(traffic):
    assert split(LARGE, BUSY, traffic).shards == 1


@pytest.mark.parametrize(
    ("count", "microseconds", "splits"), [(15, 6, True), (25, 6, False), (1, 1000, False)]
)
def test_any_real_share_of_dependent_requests_vetoes_a_split(count, microseconds, splits):
    scripts = flow(Kind.DEPENDENT, "k:@a k:@b", count, microseconds)
    assert (split(LARGE, BUSY, sample(cache(), scripts)).shards > 1) == splits


@pytest.mark.parametrize(
    ("machine", "change", "shards"),
    [
        (LARGE, {"shard_time": 0.69, "work": 0.6}, 1),
        (LARGE, {"shard_time": 0.70, "work": 0.6}, 11),
        (LARGE, {"work": 0.09}, 1),
        (TWO, {"worker_time": 0.56}, 1),
        (TWO, {"worker_time": 0.54}, 2),
        (EIGHT, {}, 3),
        (EIGHT, {"worker_time": 6.8}, 1),
        (Machine(1, 1, 1), {"worker_time": 0.0}, 1),
    ],
    ids=["spare", "saturated", "indexing", "no CPU", "two CPUs", "eight", "workers", "one CPU"],
)
def test_the_shard_must_be_the_limit_beside_an_idle_cpu(machine, change, shards):
    assert split(machine, replace(BUSY, **change), sample(cache())).shards == shards


def test_size_alone_never_splits():
    assert split(LARGE, Load(), sample(data_bytes=100 << 30)).shards == 1


@pytest.mark.parametrize(
    ("change", "shards"),
    [
        ({}, 11),
        ({"dependent": 1, "coordination": 0.49}, 11),
        ({"dependent": 1, "coordination": 0.51}, 1),
        ({"dependent": 2500}, 11),
        ({"dependent": 2501}, 1),
        ({"spanning": 12_500}, 11),
        ({"spanning": 12_501}, 1),
        ({"dependent": 9000, "work": 0.90, "shard_time": 2}, 1),
        ({"dependent": 9000, "work": 0.91, "shard_time": 2}, 11),
        ({"spanning": 50_000, "work": 0.7, "worker_time": 0.2}, 11),
    ],
)
def test_costly_cross_shard_requests_merge_if_one_shard_can_take_the_load(change, shards):
    assert advise_several(LARGE, replace(PLAIN, **change)).shards == shards


@pytest.mark.parametrize(
    ("workers", "worker_time", "shard_time", "shards"),
    [
        (1, 0.50, 0.5, 1),
        (1, 0.49, 0.5, 2),
        (2, 0.80, 0.5, 2),
        (1, 0.80, 0.41, 1),
        (1, 0.80, 0.39, 2),
        (1, 0.80, 0.69, 1),
        (1, 0.80, 0.70, 2),
    ],
)
def test_unneeded_shards_merge_if_they_burden_a_busy_server(
    workers, worker_time, shard_time, shards
):
    load = replace(PLAIN, shards=2, work=0.2, shard_time=shard_time, worker_time=worker_time)
    assert advise_several(Machine(2, workers, 2), load).shards == shards


def test_the_next_split_drops_a_rule_that_gathers_the_keys():
    groups = NO_GROUPS.with_learned([Rule(b"k:", 1), Rule(b"q:", 1)])
    advice = advise_split(LARGE, BUSY, sample(cache()), groups, may_learn=True)
    assert (advice.shards, str(advice.groups)) == (11, "q: 1")


def test_saturated_shards_grow_and_a_smaller_machine_shrinks():
    assert advise_several(LARGE, Load(3, work=2, shard_time=2.5)).shards == 11
    assert advise_several(LARGE, Load(3, work=1, shard_time=1.5)).shards == 3
    assert advise_several(TWO, PLAIN).shards == 2


@pytest.mark.parametrize(("reads", "warns"), [("product:@a", True), ("k:@a", False)])
def test_a_split_warns_if_its_rules_put_nearly_all_work_in_one_slot(reads, warns):
    traffic = sample(script("product:@a product:@b") + cache(100, reads))
    groups = forecast_split(traffic, NO_GROUPS, 3, may_learn=True).groups
    assert groups.learned
    assert ("of the work is on one key" in split_warning(traffic, groups, 3)) == warns


@pytest.mark.parametrize(
    ("machine", "cause"), [(Machine(1, 1, 1), "CPU"), (Machine(2, 1, 1, True), "memory")]
)
def test_a_server_that_cannot_split_names_what_it_lacks(machine, cause):
    advice = advise_quiet(machine)
    named = [word for word in ("CPU", "memory") if word in f"{advice.reason} {advice.outlook}"]
    assert named == [cause]
