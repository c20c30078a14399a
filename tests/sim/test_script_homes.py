"""A script without KEYS goes straight to the shard of its keys, once a worker has seen them."""

from dataclasses import replace

import pytest

from router.common.key_templates import template_of
from router.worker.scripts.homes import FIRST_SAMPLES, SAMPLE_EVERY, SCRIPTS_MAX, Homes
from tests.sim.sharers import calm_world, keys_of_all_shards
from tests.sim.test_batching import CALM, Connection, direct, rest, stats
from tests.sim.test_hot_scripts import run
from tests.sim.test_script_pipelines import Pipeliner
from tests.unit.shardctl.diagnosis.test_group_advice import rules

CLIENTS, QUOTA = 8, 50


@pytest.mark.parametrize(
    ("first", "second", "is_one_slot"),
    [
        ("'{c:' .. ARGV[2] .. '}:n'", "'{c:' .. ARGV[2] .. '}:m'", True),
        ("ARGV[1] .. ':' .. ARGV[2]", "ARGV[1] .. ':' .. ARGV[2]", True),
        ("'{fixed}a'", "'{fixed}b'", True),
        ("'a' .. ARGV[2]", "'b' .. ARGV[2]", False),
    ],
)
def test_only_the_first_calls_are_batched(first, second, is_one_slot):
    text = f"redis.call('incr', {first}) return redis.call('incr', {second})"
    world = calm_world(1, replace(CALM, workers=1))

    def calls(client):
        return [("EVAL", text, 0, "ns", f"7{client}{number}") for number in range(9)]

    run(world, CLIENTS, QUOTA, calls)  # a shard also returns the next calls after a wrong one
    before = stats(world)["batched"]
    run(world, CLIENTS, QUOTA, calls)
    assert (stats(world)["batched"] == before) == is_one_slot
    if "fixed" in first:
        assert int(direct(world, "GET", b"{fixed}b")) == 2 * CLIENTS * QUOTA


def test_longer_arguments_match_first():
    args = [b"EVAL", b"", b"0", b"1", b"", b"app", b"115"]
    assert template_of(b"app:{ch:115}:v1", args) == (5, b":{ch:", 6, b"}:v", 3)


def counter(prefix, number):
    return "EVAL", f"return redis.call('incr', '{prefix}' .. ARGV[1])", 0, 7000 + number


def test_scripts_that_share_their_batches_are_each_learned():
    world = calm_world(1, replace(CALM, workers=1))

    def calls(client):
        return [counter("abc"[client % 3], 10 * client + number) for number in range(9)]

    run(world, CLIENTS, QUOTA, calls)
    before = stats(world)["dependent"]
    run(world, CLIENTS, QUOTA, calls)
    assert 0 < before == stats(world)["dependent"]


@pytest.mark.parametrize("in_exec", [False, True], ids=["in a pipeline", "in an EXEC"])
def test_a_script_among_other_commands_is_learned(in_exec):
    client = Pipeliner()
    for number in range(200):
        if number == 150:
            before = stats(client.world)["dependent"]
        key, call = f"n{7000 + number}", counter("n", number)
        reads = [("GET", f"other{n}") for n in range(6)]
        calls = [("MULTI",), call, ("EXEC",)] if in_exec else [call]
        replies, _ = client.send(("SET", key, 5), *reads, *calls, ("INCR", key))
        assert replies[-2:] == [b":6", b":7"]
    assert 0 < before == stats(client.world)["dependent"]


@pytest.mark.parametrize("command", ["EVAL", "FCALL"])
def test_a_rare_call_that_needs_another_shard_does_not_slow_down_the_rest(command):
    client, script = Pipeliner(), "return redis.call('incr', ARGV[1])"
    if command == "FCALL":
        library = f"#!lua name=l\nredis.register_function('f', function(KEYS, ARGV) {script} end)"
        client.send(("FUNCTION", "LOAD", library))
        script = "f"
    near, far = keys_of_all_shards(2)
    other = Connection(client.world, 2)
    for _ in range(3):
        other.send((command, script, 1, near, far))
        rest(client.world)
        assert not any(client.send((command, script, 1, near, near))[1] for _ in range(10))
    assert [int(direct(client.world, "GET", key)) for key in (near, far)] == [30, 3]
    assert stats(client.world)["batches"] == 3


def test_doctor_sees_the_keys_of_each_call_and_not_of_its_batch():
    world = calm_world(1, replace(CALM, workers=1))
    text = "redis.call('incr', '%s:'..ARGV[1]..':a') return redis.call('incr', '%s:'..ARGV[1])"

    def calls(client):
        name = ("cart", "user")[client % 2]
        return [("EVAL", text % (name, name), 0, 100 * client + number) for number in range(50)]

    run(world, CLIENTS, 4 * QUOTA, calls)
    assert rules(world.workers[0].host.sampler.prefixes) == ["cart: 2", "user: 2"]


def test_a_template_counts_only_while_samples_confirm_it():
    homes = Homes(lambda *_: None)

    def after(keys, *arguments):
        while not homes.should_sample(b"s"):
            pass
        homes.learn([b"EVAL", b"s", b"0", *arguments], keys)
        return homes.templates.get(hash(b"s"))

    assert after([b"v1:77"], b"77", b"1") is None  # the second argument matches by chance
    assert after([b"v1:88"], b"88", b"2") is None
    assert after([b"v1:99"], b"99", b"1") == (b"v1:", 3)
    assert after([], b"55") == after([b"{v1:55}x", b"v1:55"], b"55") == (b"v1:", 3)
    assert after([b"another slot", b"v1:55"], b"55") is None
    assert after([b"other"]) is None
    for _ in range(FIRST_SAMPLES):
        after([b"other"])
    assert sum(homes.should_sample(b"s") for _ in range(3 * SAMPLE_EVERY)) == 3
    assert not any(homes.should_sample(b"%d" % n) for n in range(SCRIPTS_MAX - 1))
    assert homes.templates == {hash(b"s"): (b"other",)}
    homes.should_sample(b"one more")
    assert not homes.templates
