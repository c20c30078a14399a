"""Compares a consumer group's `entries-read` and `lag` with Redis, after random stream commands."""

from __future__ import annotations

from random import Random

import pytest

from tests.support.servers import Oracle, Shardis, oracle_predates


def history(random: Random) -> list[str]:
    """Generate stream commands that use a few small IDs, so that the IDs often coincide."""
    commands = ["DEL s", f"XGROUP CREATE s g 0 MKSTREAM ENTRIESREAD {random.choice([-1, 0, 7])}"]
    last = 0
    for _ in range(30):
        id, count = random.randint(0, last + 1), random.randint(0, 4)
        if random.random() < 0.4:
            last += random.randint(1, 2)
            command = f"XADD s {last} field value"
        else:
            command = random.choice(
                [
                    f"XDEL s {id}",
                    f"XTRIM s MAXLEN {count}",
                    f"XGROUP SETID s g {id}",
                    f"XGROUP SETID s g {id} ENTRIESREAD {count}",
                    f"XREADGROUP GROUP g c COUNT {count} STREAMS s >",
                    "XREADGROUP GROUP g c COUNT 1 NOACK STREAMS s >",
                ]
            )
        commands += [command, "XINFO GROUPS s"]
    return commands


def test_group_counters_match_redis(oracle: Oracle, shardis: Shardis) -> None:
    if oracle_predates(7, 2, 11):
        pytest.skip("needs redis-server 7.2.11 or a later 7.2: patch releases changed the lag")
    with oracle.client() as theirs, shardis.client() as ours:
        for seed in range(300):
            commands = history(Random(seed))
            calls = [command.split() for command in commands]
            replies = zip(ours.pipeline(calls), theirs.pipeline(calls), strict=True)
            for at, (actual, expected) in enumerate(replies):
                assert actual == expected, f"seed {seed}: {commands[2 : at + 1 : 2]}"
