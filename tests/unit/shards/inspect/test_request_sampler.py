"""Tests how a shard samples requests and their keys, so that `shards auto` can plan a split.

A whole EXEC or script counts as one request. Each sample has a weight, which is the number of
requests that it represents. The weights must add up to the real traffic.
"""

import pytest

from shards.execution.scripts.scripts import ShardScripts
from shards.inspect.request_sampler import stored_keys
from tests.support.envelopes import RUN_ATOMIC
from tests.support.shard import TABLE, Shard, run

STRIDE, BURST_COMMANDS, BURST_COMPOUND = 31, 4096, 48


class Sampled(Shard):
    def __init__(self):
        super().__init__()
        self.runner = self.executor.runner
        self.scripts = ShardScripts(self.runner, 1 << 24)
        self.scripts.join(self.executor)
        self.sampler = self.runner.new_sampler()
        self.runner.sample_requests(self.sampler)

    def sample(self, *runs):
        """Execute batches of commands, and return the samples taken of them.

        A sample is (command names, is_exec, command count, weight, keys). Its weight is the number
        of requests that it represents.
        """
        # Add a GET, because a sample is complete only when the next request begins.
        self.send(*runs, run([["GET", "end"]]))
        self.parts()
        return [
            (" ".join(TABLE.table.by_id[id].name for id in ids), is_exec, count, weight, keys)
            for ids, _, is_exec, _, count, _, weight, keys, _ in self.sampler.take()
        ]


def test_a_script_comes_with_its_undeclared_keys():
    script = "redis.call('incr', KEYS[1]) return redis.call('set', 'job:7', 1)"
    assert Sampled().sample(run([["EVAL", script, 1, "id"]])) == [
        ("EVAL INCR SET", False, 3, 1, [b"id", b"job:7"])
    ]


def test_so_does_one_that_declares_none():
    assert Sampled().sample(run([["EVAL", "return redis.call('incr', 'a')", 0]])) == [
        ("EVAL INCR", False, 2, 1, [b"a"])
    ]


def test_consecutive_blocks_of_one_client_stay_apart():
    blocks = [run([["INCR", a], ["INCR", b]], flags=RUN_ATOMIC) for a, b in ("ab", "cd")]
    assert Sampled().sample(*blocks, run([["MGET", "e", "f"], ["RENAME", "a", "g"]])) == [
        ("INCR", True, 2, 1, [b"a", b"b"]),
        ("INCR", True, 2, 1, [b"c", b"d"]),
        ("MGET", False, 1, 1, [b"e", b"f"]),
        ("RENAME", False, 1, 1, [b"a", b"g"]),
    ]


def test_commands_that_had_several_keys_are_marked():
    shard = Sampled()
    filler = ["MGET", *map(str, range(40))]
    block = [["PFCOUNT", "a"], ["SORT", "b", "GET", "o:*"], filler, ["SINTER", "c", "d"]]
    shard.send(run(block, flags=RUN_ATOMIC), run([["GET", "end"]]))
    shard.parts()
    ((_, wide, *_),) = shard.sampler.take()
    assert [TABLE.table.by_id[id].name for id in wide] == ["SORT", "MGET", "SINTER"]


def test_a_sort_pattern_stands_for_its_keys():
    ((*_, keys),) = Sampled().sample(run([["SORT", "ids", "BY", "nosort", "GET", "o:*"]]))
    assert sorted(keys) == [b"ids", b"o:*"]


def test_keys_are_limited_in_number_and_length():
    names = [f"{number:03}" * 100 for number in range(100)]
    ((*_, keys),) = Sampled().sample(run([["MGET", *names]]))
    assert keys == [name[:256].encode() for name in names[:32]]


def test_a_rare_compound_request_is_seen_among_many_simple_ones():
    gets = run([["GET", f"k{number}"] for number in range(10 * STRIDE)])
    found = Sampled().sample(gets, run([["SMOVE", "a", "b", "x"]]))
    assert [(name, weight) for name, _, _, weight, _ in found] == [
        *[("GET", STRIDE)] * 10,
        ("SMOVE", 1),
    ]


@pytest.mark.parametrize(
    ("command", "burst", "recorded"),
    [
        (["GET", "a"], BURST_COMMANDS, BURST_COMMANDS // STRIDE),
        (["MGET", "a", "b"], BURST_COMPOUND, BURST_COMPOUND),
    ],
)
def test_a_burst_ends_by_itself(command, burst, recorded):
    shard = Sampled()
    assert len(shard.sample(run([command] * 2 * burst))) == recorded
    assert shard.sample(run([command] * burst)) == []
    shard.runner.sample_requests(shard.sampler)
    assert len(shard.sample(run([command] * burst))) == recorded


def test_a_burst_can_skip_whole_requests():
    shard = Sampled()
    shard.sampler.skip(2)
    blocks = [run([["INCR", a], ["INCR", b]], flags=RUN_ATOMIC) for a, b in ("ab", "cd")]
    found = shard.sample(run([["MGET", "e", "f"]]), *blocks)
    assert [keys for *_, keys in found] == [[b"c", b"d"]]


def test_resetting_the_stats_does_not_wrap_a_time():
    shard = Sampled()
    shard.sample(run([["MGET", "a", "b"]] * 3))
    shard.call("MGET", "a", "b")
    shard.runner.reset_statistics()
    shard.send(run([["GET", "end"]]))
    shard.parts()
    assert [request[5] for request in shard.sampler.take()] == [0]


def test_stored_keys_come_from_all_databases_and_expire_nothing():
    shard = Shard()
    assert stored_keys(shard.keyspace, 16, 8) == []
    shard.call("SET", "a", "x" * 1000, "PX", 1)
    shard.call("SET", "b", "x", database=5)
    shard.now_ms += 10
    shard.executor.runner.refresh_time()
    sizes = dict(stored_keys(shard.keyspace, 16, 8))
    assert sizes[b"a"] > 1000 > sizes[b"b"]
    assert shard.keyspace.total_size == 2
