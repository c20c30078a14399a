"""The policy of `shards auto`, on made-up traffic."""

from dataclasses import replace

import pytest

from cluster.shape import policy
from cluster.shape.advisor import BACKOFF, RECENT_TICKS, REST_TICKS, STEADY_TICKS, Advisor
from cluster.shape.classify import kind_of, needs_every_shard
from cluster.shape.forecast import Forecast
from cluster.shape.policy import Load, Machine, advise_several, advise_split
from cluster.shape.traffic import Kind, Request
from protocol.key_groups import NO_GROUPS, Rule
from router.table import full_table
from tests.support.traffic import cache, flow, sample, script, stored

TABLE = full_table()
TWO, EIGHT, LARGE = Machine(2, 1, 2), Machine(8, 7, 3), Machine(32, 18, 11)
BUSY = Load(commands=100_000, work=0.15, worker_time=1.0, keys=100_000)
QUEUE = "q:id q:wait q:job:@a"
COORDINATING = Load(11, commands=50_000, work=0.2, dependent=30_000, cross_commands=30_000)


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
    assert kind_of(commands, is_exec=is_exec) is kind
    assert needs_every_shard(commands) == (names == "DBSIZE")


def test_a_forecast_counts_what_would_span_shards():
    forecast = Forecast(sample(cache(10), script("a:@a a:@b", 310)), NO_GROUPS)
    assert forecast.share(Kind.DEPENDENT, 2) == pytest.approx(0.25)
    assert forecast.share(Kind.DEPENDENT, 10) == pytest.approx(0.45)
    assert forecast.overhead(1) == 0
    assert Forecast(sample(cache()), NO_GROUPS).speedup(4) == pytest.approx(4, rel=0.05)


def test_a_cache_spreads_over_the_spare_cpus():
    assert split(LARGE, BUSY, sample(cache())).shards == 11


def test_unpipelined_clients_need_fewer_shards_than_workers():
    assert split(LARGE, replace(BUSY, round_trips=100_000), sample(cache())).shards == 7


def test_a_queue_beside_it_is_grouped_first():
    advice = split(LARGE, BUSY, sample(cache(), script(QUEUE, 600)))
    assert advice.shards > 4
    assert str(advice.groups) == "q: 1"


def test_configured_rules_are_not_extended():
    advice = split(LARGE, BUSY, sample(cache(), script(QUEUE, 600)), may_learn=False)
    assert advice.shards == 1
    assert "would span shards" in advice.reason


@pytest.mark.parametrize("work", [0.15, 0.95])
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
def test_serial_or_dependent_work_stays_on_one_shard(traffic, work):
    assert split(LARGE, replace(BUSY, work=work), traffic).shards == 1


@pytest.mark.parametrize(("change", "splits"), [(-1, False), (0, True)])
def test_a_light_load_does_not_split(change, splits):
    load = replace(BUSY, commands=policy.EARLY_RATE + change)
    assert (split(LARGE, load, sample(cache())).shards > 1) == splits


@pytest.mark.parametrize(
    ("machine", "work", "worker_time", "shards"),
    [
        (TWO, 0.5, 0.9, 1),
        (TWO, 0.8, 0.5, 1),
        (TWO, 0.95, 0.1, 2),
        (EIGHT, policy.SATURATED_WORK - 0.01, 2.0, 1),
        (EIGHT, policy.SATURATED_WORK, 2.0, 3),
        (EIGHT, 0.95, 6.8, 1),
        (Machine(1, 1, 1), 1.0, 0.0, 1),
    ],
)
def test_without_spare_cpus_the_shard_must_be_the_limit(machine, work, worker_time, shards):
    load = replace(BUSY, work=work, worker_time=worker_time)
    assert split(machine, load, sample(cache())).shards == shards


@pytest.mark.parametrize(
    ("size", "shards"),
    [
        ({"keys": policy.LARGE_KEYS - 1, "data_bytes": policy.LARGE_BYTES - 1}, 1),
        ({"keys": policy.LARGE_KEYS}, 2),
        ({"data_bytes": policy.LARGE_BYTES}, 2),
    ],
)
def test_large_data_splits_even_when_idle(size, shards):
    assert split(TWO, Load(**size), sample()).shards == shards


def test_large_data_stays_together_if_it_cannot_spread_or_its_requests_would_suffer():
    load = Load(data_bytes=2 << 30)
    one_value = sample(keys=stored("big", 1, 1 << 30) + stored("k:@a", 9))
    assert "of the data" in split(TWO, load, one_value).reason
    assert "would span" in split(TWO, load, sample(script("k:@a k:@b"))).reason


def test_costly_coordination_merges():
    assert advise_several(LARGE, COORDINATING).shards == 1


@pytest.mark.parametrize(
    ("change", "is_stuck"),
    [
        ({"dependent": 12_000}, False),
        ({"work": 0.001, "dependent": 500, "cross_commands": 500}, False),
        ({"work": policy.MERGE_WORK_MAX + 0.01, "dependent": 90_000}, False),
        ({"keys": policy.MERGE_KEYS_MAX + 1}, True),
        ({"data_bytes": policy.MERGE_BYTES_MAX + 1}, True),
    ],
    ids=["cheap", "rare", "overloaded", "many keys", "many bytes"],
)
def test_other_coordination_does_not(change, is_stuck):
    advice = advise_several(LARGE, replace(COORDINATING, **change))
    assert (advice.shards, advice.is_stuck) == (11, is_stuck)


@pytest.mark.parametrize(
    ("fullest_keys", "has_learned", "shards"),
    [(180_000, True, 1), (179_999, True, 4), (200_000, False, 4)],
)
def test_a_learned_rule_that_gathers_the_keys_causes_a_merge(fullest_keys, has_learned, shards):
    load = Load(4, keys=200_000, fullest_keys=fullest_keys)
    assert advise_several(LARGE, load, has_learned=has_learned).shards == shards


def test_the_next_split_drops_that_rule_and_keeps_the_others():
    groups = NO_GROUPS.with_learned([Rule(b"k:", 1), Rule(b"q:", 1)])
    advice = advise_split(LARGE, BUSY, sample(cache()), groups, may_learn=True)
    assert (advice.shards, str(advice.groups)) == (11, "q: 1")


def test_saturated_shards_grow_and_a_smaller_machine_shrinks():
    assert advise_several(LARGE, Load(3, work=2.5)).shards == 11
    assert advise_several(LARGE, Load(3, work=1.5)).shards == 3
    assert advise_several(TWO, Load(11)).shards == 2


class Server:
    """A fake server that takes whatever shard count its Advisor recommends.

    `changes` lists the ticks (Advisor steps) at which the count changed.
    """

    def __init__(self, machine=LARGE):
        self.advisor = Advisor(machine)
        self.shards, self.tick, self.samples = 1, 0, 0
        self.changes = []

    def run(self, ticks, load, traffic=None):
        for _ in range(ticks):
            self.tick += 1
            now = replace(load, shards=self.shards)
            wanted = self.advisor.wants_sample(now)
            self.samples += wanted
            taken = (traffic or sample()) if wanted else None
            advice = self.advisor.step(now, taken, NO_GROUPS, may_learn=True)
            if advice and advice.shards != self.shards:
                self.advisor.note_change(self.shards, advice.shards)
                self.changes.append(self.tick)
                self.shards = advice.shards


CACHE, TRANSFERS = sample(cache(40)), sample(script("k:@a k:@b", 40))


def test_a_burst_changes_nothing_and_a_steady_load_does():
    server = Server()
    for _ in range(3):
        server.run(STEADY_TICKS, BUSY, CACHE)
        server.run(1, Load())
    assert server.changes == []
    server.run(STEADY_TICKS + 1, BUSY, CACHE)
    assert server.shards > 1
    server.run(STEADY_TICKS - 1, COORDINATING)
    server.run(1000, Load())
    assert server.shards > 1
    server.run(STEADY_TICKS, COORDINATING)
    assert server.shards == 1


def test_alternating_loads_stop_causing_changes():
    server = Server()
    for _ in range(20):
        server.run(30, BUSY, CACHE)
        server.run(30, COORDINATING, TRANSFERS)
    assert len(server.changes) == 6
    assert server.shards == 1
    server.run(STEADY_TICKS * BACKOFF**2 + STEADY_TICKS, BUSY, CACHE)
    assert server.shards > 1


def test_old_merges_are_forgotten():
    server = Server()
    for _ in range(4):
        server.run(30, BUSY, CACHE)
        server.run(30, COORDINATING, TRANSFERS)
    server.run(RECENT_TICKS, Load())
    server.run(STEADY_TICKS + 1, BUSY, CACHE)
    assert server.shards > 1


def test_a_quiet_night_does_not_split_what_the_day_kept_together():
    server = Server(TWO)
    large = Load(keys=policy.LARGE_KEYS)
    server.run(10, replace(large, commands=5000), TRANSFERS)
    server.run(10 * REST_TICKS, large)
    assert server.changes == []
    assert server.samples < 2 * REST_TICKS
    server.run(2 * REST_TICKS, replace(large, commands=5000), CACHE)
    assert server.shards == 2


def test_an_ordinary_load_on_two_cpus_is_never_sampled():
    server = Server(TWO)
    server.run(100, BUSY, CACHE)
    assert server.samples == 0
