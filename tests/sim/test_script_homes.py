"""A script without KEYS goes straight to the shard of its keys, once a worker has seen them."""

from dataclasses import replace

import pytest

from router.worker.scripts.homes import template_of
from tests.sim.sharers import calm_world
from tests.sim.test_batching import CALM, direct, stats
from tests.sim.test_hot_scripts import run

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
