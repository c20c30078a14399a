"""Bundles stay atomic, ordered and durable, whichever processes stop or die.

Each shard has a model of its AOF. Whenever one grows, the test recovers from all of them as if the
whole server had just been killed. Each rule has a negative control, which turns it off.
"""

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest

from persistence.aof.annotations import PARTICIPANT_BITS
from persistence.commit.debts import Debt, Debts, debts_in, in_redo_order
from shards.execution.batch.replay import run_part
from tests.sim.primary import Primary, Script, split
from tests.sim.sharers import each_seed, keys_of_all_shards, live, trouble
from tests.sim.world import SHARDS, Options, SimShard, World
from tests.support.resp_client import parse
from tests.support.tokens import Tokens, calls_of

pytestmark = pytest.mark.long

CALM = Options(clients=0, deaths=0, hang_ups=0, workers=3, logged=True, may_order_events=False)
STOPS = replace(CALM, stops=12, hang_ups=2)
WORKER_CRASHES = replace(STOPS, worker_deaths=4)
SHARD_CRASHES = replace(STOPS, deaths=5)
NUMBER_MASK = (1 << 63) - 1
A, B, C, A2, B2, C2 = keys_of_all_shards(6)


class Appender(Script):
    def __init__(self, world, tokens, *, takes_locks=False):
        self.tokens = tokens
        prefix = [("WATCH", "unchanged")] if takes_locks else []
        batches = [[tokens.new() for _ in range(world.random.randint(1, 5))] for _ in range(10)]
        super().__init__(
            world,
            [prefix + [call for token in batch for call in calls_of(token)] for batch in batches],
        )

    def _heard(self, call, reply):
        if call[0] == "APPEND":
            self.token = call[2]
        if reply[:1] in b":*" and reply != b"*-1\r\n":
            value = parse(reply).value
            lengths = [int(value)] if call[0] == "APPEND" else [int(one.value) for one in value]
            self.tokens.acknowledged.append((self.token, lengths))


def appends_in(commands):
    return [args[1:] for args in split(commands[commands.find(b"*") :]) if args[0] == b"APPEND"]


class Logged(World):
    """A server with the AOF. One shard at a time crashes, and loads its log again."""

    def __init__(self, seed, skipped=None):
        super().__init__(seed, CALM)
        self.skipped = skipped
        self.scripts = []
        self.tokens = Tokens(SHARDS, 6, self.random)
        self.logs = [[] for _ in self.shards]  # (transaction number, [key, token] for each APPEND)
        self.logged_debts = {}
        self.has_grown = False
        for worker in self.workers:
            worker.host.coordinator.debts = Debts()
        for shard in self.shards:
            self.attach_log(shard)

    def attach_log(self, shard):
        def record(number, *fields):
            self.logs[shard.index].append((number & NUMBER_MASK, appends_in(fields[-1])))
            self.has_grown = True

        def log_debts(release):
            self.logged_debts |= {debt[:2]: debt for debt in debts_in(release)}
            self.has_grown = True

        shard.executor.runner.context.effects.attach(SimpleNamespace(record=record))
        shard.executor.report_debts_to(log_debts)
        skip_rule(shard, self.skipped)

    def kill_shard(self):
        if all(shard.alive for shard in self.shards) and self.is_announced():
            super().kill_shard()
            self.announce()

    def is_announced(self):
        return all(worker.heard == self.version for worker in self.workers)

    def revive(self, index):
        hosts = [worker.host for worker in self.workers]
        is_recovering = any(host.coordinator.bundler.recovering for host in hosts)
        if not self.is_announced() or (is_recovering and self.skipped != "await-release"):
            self.clock.after(500, lambda: self.revive(index))
            return
        shard = self.shards[index] = SimShard(self, index, self.shards[index].epoch + 1)
        for _, appends in self.logs[index]:
            for key, token in appends:
                shard.run(["APPEND", key, token])
        self.attach_log(shard)
        owed = filter(None, (host.coordinator.debts.read().get(index) for host in hosts))
        for debt in self.missed([Debt(index, *part) for one in owed for part in one.parts]):
            run_part(shard.executor.runner, debt.commands, debt.number, debt.database, debt.time_ms)
        self.announce()

    def missed(self, debts):
        debts = [debt for debt in debts if debt.number not in dict(self.logs[debt.shard])]
        return sorted(debts) if self.skipped == "redo-order" else in_redo_order(debts)

    def check_recovery(self):
        """Redo the logged debts, and erase what is still incomplete, as a start does."""
        logs = [list(log) for log in self.logs]
        for debt in self.missed(self.logged_debts.values()):
            logs[debt.shard].append((debt.number, appends_in(debt.commands)))
        parts = Counter(number for log in logs for number, _ in log)
        values, erased = dict.fromkeys(self.tokens.keys, b""), set()
        for number, appends in (entry for log in logs for entry in log):
            for key, token in appends:
                if parts[number] < number % (1 << PARTICIPANT_BITS):
                    erased.add(key)
                else:
                    assert key not in erased, "a write depends on one that is erased"
                    values[key] += token
        self.tokens.check(values)


def skip_rule(shard, rule):
    shard.executor.bundles.skipped_rules = rule and frozenset([rule])


def bundles(world):
    """Return how many bundles there were, and how many members they had."""
    bundlers = [worker.host.coordinator.bundler for worker in world.workers]
    return sum(one.sealed for one in bundlers), sum(one.bundled for one in bundlers)


def add_clients(world, tokens, options):
    for number in range(6):
        Appender(world, tokens, takes_locks=number == 0 and not options.deaths)
    trouble(world, options, world.scripts)


def run_logged(seed, options, skipped=None):
    world = Logged(seed, skipped)
    add_clients(world, world.tokens, options)
    try:
        while world.clock.step():
            if world.has_grown:
                world.has_grown = False
                world.check_recovery()
        live(world, world.scripts)
    finally:
        world.abandon()
    world.check_recovery()
    keys = enumerate(world.tokens.keys)
    world.tokens.check({k: world.shards[at % SHARDS].keyspace.read_string(0, k) for at, k in keys})
    return world


def run_replicated(seed, directory, skipped=None):
    world = Primary(seed, directory)
    world.merger.keeps_cursors = seed % 2
    tokens = Tokens(SHARDS, 6, world.random)
    for shard in world.shards:
        skip_rule(shard, skipped)
    world.on_applied = lambda: tokens.check(
        {key: world.replica.keyspace.read_string(0, key) for key in tokens.keys}, durable=0
    )
    add_clients(world, tokens, replace(STOPS, worker_deaths=2))
    world.at_random(world.begin_move)
    try:
        world.finish()
    finally:
        world.abandon()


def assert_noticed(run, symptom):
    with pytest.raises(AssertionError, match=symptom):  # noqa: PT012
        for seed in range(100):
            run(seed)


@pytest.fixture(autouse=True)
def larger_intent_log(monkeypatch):
    monkeypatch.setattr("tests.sim.world.JOURNAL_BYTES", 1 << 15)


@pytest.mark.parametrize(
    "options", [STOPS, WORKER_CRASHES, SHARD_CRASHES], ids=["stops", "workers", "shards"]
)
def test_a_kill_at_any_moment_leaves_whole_transactions_in_order(options):
    def run(seed):
        count, members = bundles(run_logged(seed, options))
        assert members > count > 0

    each_seed(24, run)


def test_a_replica_only_shows_states_that_the_primary_had(tmp_path):
    each_seed(24, lambda seed: run_replicated(seed, tmp_path))


@pytest.mark.parametrize(
    ("rule", "options", "symptom"),
    [
        ("hold", STOPS, "depends on one that is erased"),
        ("chain-order", STOPS, "depends on one that is erased|disagree on the order"),
        ("debt-order", SHARD_CRASHES, "depends on one that is erased"),
        ("redo-order", SHARD_CRASHES, "disagree on the order"),
        ("await-release", SHARD_CRASHES, "depends on one that is erased"),
    ],
    ids=lambda value: value if isinstance(value, str) and " " not in value else "",
)
def test_a_skipped_rule_is_noticed(rule, options, symptom):
    assert_noticed(lambda seed: run_logged(seed, options, rule), symptom)


def test_a_bundle_that_is_replicated_at_its_first_part_is_noticed(tmp_path):
    assert_noticed(lambda seed: run_replicated(seed, tmp_path, "last-part"), "has seen is lost")


def test_a_dead_workers_bundle_that_is_released_too_early_is_noticed(monkeypatch):
    monkeypatch.setattr("router.control.supervisor.fence.still_waiting", lambda _: set())
    assert_noticed(lambda seed: run_logged(seed, WORKER_CRASHES), "depends on one that is erased")


def test_a_forgotten_intent_log_is_noticed(monkeypatch):
    monkeypatch.setattr(World, "adopt", lambda *_: None)
    assert_noticed(lambda seed: run_logged(seed, WORKER_CRASHES), "erased|half a transaction")


@pytest.fixture
def world(tmp_path):
    world = Primary(1, tmp_path)
    yield world
    world.abandon()


def test_the_commands_between_transactions_share_their_bundle(world):
    calls = [("MSET", A, 1, B, 2), ("INCR", A), ("MGET", A, B), ("DEL", A, B, C), ("GET", A)]
    replies = [b"+OK\r\n", b":2\r\n", b"*2\r\n$1\r\n2\r\n$1\r\n2\r\n", b":2\r\n", b"$-1\r\n"]
    assert world.call(*calls * 3) == replies * 3
    assert bundles(world) == (1, 15)
    world.finish()
    assert [args[0] for args in world.stream[1:-1]] == [b"MSET", b"INCR", b"DEL"] * 3


@pytest.mark.parametrize(("followers", "expected"), [(8, (1, 10)), (9, (2, 10))])
def test_only_so_many_commands_follow_a_transaction(world, followers, expected):
    replies = world.call(("MSET", A, 0, B, 0), *[("INCR", A)] * followers, ("DEL", A, B))
    assert replies[-2:] == [b":%d\r\n" % followers, b":2\r\n"]
    assert bundles(world) == expected


def test_a_full_intent_log_delays_writes_instead_of_making_them_lock(world):
    assert world.call(*[("MSET", A, "x" * 500, B, n) for n in range(200)]) == [b"+OK\r\n"] * 200
    count, members = bundles(world)
    assert count > 4
    assert members > 150  # the simulated network sometimes stalls the log
    world.finish()


def test_an_intent_log_that_waits_for_one_shard_does_not_stop_the_others(world):
    until_us, worker = world.clock.now_us + 10**7, world.workers[0]
    world.shards[0].stop(until_us)
    Script(world, [[("MSET", A, 1, B, 1), ("PING",)]], worker)
    world.run_until(lambda: bundles(world) == (1, 1))
    client = Script(world, [[("MSET", B2, "x" * 500, C2, n) for n in range(60)]], worker)
    world.run_until(lambda: len(client.replies) == 60)
    assert world.clock.now_us < until_us
    world.finish()


def test_a_silent_shard_gets_no_bundle_for_which_others_would_wait(world):
    until_us, worker = world.clock.now_us + 10**7, world.workers[0]
    world.shards[0].stop(until_us)
    Script(world, [[("GET", A)]])
    world.run_until(lambda: world.rounds.admitted(SHARDS) < world.rounds.latest())
    Script(world, [[("MSET", A, 1, B, 1)] * 4], worker)
    other = Script(world, [[("MSET", B2, 1, C2, 1)] * 4], worker)
    world.run_until(lambda: len(other.replies) == 4)
    assert world.clock.now_us < until_us
    assert bundles(world)[1] <= 4
    world.finish()


def test_a_shard_with_an_old_lock_gets_no_bundle_either(world):
    until_us = world.clock.now_us + 10**7
    world.shards[2].stop(until_us)
    Script(world, [[("RENAME", A, C)]])
    world.run_until(lambda: world.shards[0].executor.transactions)
    world.clock.after(50_000, int)
    later_us = world.clock.now_us + 50_000
    world.run_until(lambda: world.clock.now_us >= later_us)
    assert world.call(*[("MSET", A2, 1, B2, 1)] * 4) == [b"+OK\r\n"] * 4
    assert bundles(world) == (0, 0)
    world.finish()
    world.call(*[("MSET", A2, 1, B2, 1)] * 4)
    assert bundles(world) == (1, 4)


@pytest.mark.parametrize("keys", [(A,), (A, C)], ids=["one shard", "two shards"])
@pytest.mark.parametrize("is_alone", [False, True])
def test_a_blocked_client_is_served_before_the_rest_of_a_pipeline(world, keys, is_alone):
    consumer = Script(world, [[("BLPOP", *keys, 0)]])
    world.run_until()
    push = [("RPUSH", A, 7)] if is_alone else [("MULTI",), ("RPUSH", A, 7), ("INCR", B), ("EXEC",)]
    assert world.call(("MSET", A2, 1, B2, 1), *push, ("DEL", A, C))[-1] == b":0\r\n"
    world.finish()
    assert consumer.replies[0].endswith(b"$1\r\n7\r\n")
    assert bundles(world)[1] >= 1


def test_an_exec_with_multi_key_commands_is_one_member(world):
    world.call(("RPUSH", C2, "not a string"))
    block = [
        ("MSET", A, 1, B, 2, A, 3),
        ("INCR", B),
        ("MGET", B, C2, A, B),
        ("EXISTS", A, A, C),
        ("UNLINK", C2, A, A),
    ]
    *_, reply, _ = world.call(("MULTI",), *block, ("EXEC",), ("PING",))
    assert reply == b"*5\r\n+OK\r\n:3\r\n*4\r\n$1\r\n3\r\n$-1\r\n$1\r\n3\r\n$1\r\n3\r\n:2\r\n:2\r\n"
    assert bundles(world) == (1, 1)
    world.finish()
    assert [b"MSET", A, b"1", B, b"2", A, b"3"] in world.stream
    assert [b"UNLINK", C2, A, A] in world.stream
