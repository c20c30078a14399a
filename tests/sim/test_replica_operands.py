"""A replica does not copy a large key between shards for a command that reads only part of it.

An example is `ZRANGESTORE target large 0 9`, with its two keys on different shards.
"""

from __future__ import annotations

from random import Random

import pytest

from persistence.migration.parcel import lend, pack
from tests.property.test_stream_splitter import Primary, new_splitter, replicate
from tests.sim.replica import CALM
from tests.sim.sharers import keys_of_all_shards
from tests.sim.world import World
from tests.support.resp_client import encode

pytestmark = pytest.mark.long

KEYS = keys_of_all_shards(12)
MEMBERS = [b"%090d" % number for number in range(1000)]
FILLS = {
    "set": lambda key, count: [b"SADD", key, *MEMBERS[:count]],
    "list": lambda key, count: [b"RPUSH", key, *MEMBERS[:count]],
    "hash": lambda key, count: [b"HSET", key, *MEMBERS[:count], b"f", b"1"],
    "zset": lambda key, count: [
        *(b"ZADD", key),
        *(word for at in range(count) for word in (b"%d" % (at << 40), MEMBERS[at])),
    ],
}
COMMANDS = [
    ("zset", "ZRANGESTORE target large 0 9"),
    ("zset", "ZRANGESTORE target large 5 2"),
    ("zset", "ZINTERSTORE target 2 large small"),
    ("zset", "ZINTERSTORE target 3 large other small WEIGHTS 1 2 3"),
    ("zset", "ZDIFFSTORE target 3 small large other"),
    ("zset", "GEOSEARCHSTORE target large FROMLONLAT 0 0 BYRADIUS 1 km"),
    ("zset", f"GEORADIUSBYMEMBER large {MEMBERS[9].decode()} 1 km STORE target"),
    ("set", "SINTERSTORE target small large"),
    ("set", "SINTERSTORE small large small"),
    ("set", "SINTERSTORE target large other small"),
    ("set", "SDIFFSTORE target small large"),
    ("list", "SORT large BY nosort LIMIT 0 3 STORE target"),
    ("list", "SORT large BY nosort LIMIT 0 3 GET # GET x* STORE target"),
    ("list", "LMOVE large other LEFT RIGHT"),
]


@pytest.fixture
def copied(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Return a list that collects the name of each key whose large value a shard serializes."""
    keys: list[bytes] = []

    def watching(copy):
        def watched(ctx, key):
            if ctx.replica.operands.is_large(key):
                keys.append(key)
            return copy(ctx, key)

        return watched

    monkeypatch.setattr("shards.commands.replica.pack", watching(pack))
    monkeypatch.setattr("shards.commands.internal.lent", watching(lend))
    return keys


@pytest.mark.parametrize(("kind", "command"), COMMANDS)
def test_large_sources_stay_in_their_shards(kind: str, command: str, copied: list[bytes]) -> None:
    for seed in range(4):
        keys = Random(seed).sample(KEYS, 4) if seed else KEYS[:4]
        names = dict(zip([b"large", b"other", b"small", b"target"], keys, strict=True))
        calls = [FILLS[kind](key, 1000) for key in keys[:2]]
        calls += [FILLS[kind](key, 4) for key in keys[2:]]
        calls += [[b"PEXPIRE", key, b"1000"] for key in keys[:3]]  # long past on the replica
        calls += [[names.get(word, word) for word in command.encode().split()]] * 3
        replicate(Primary(calls), seed)
    assert copied == []


def test_a_pattern_fetches_only_its_field_of_a_large_hash(copied: list[bytes]) -> None:
    calls = [FILLS["hash"](key, 1000) for key in KEYS[:3]]
    calls += [[b"RPUSH", b"list", *KEYS[:3]], [b"SET", b"target", b"x"]]
    calls += [b"SORT list BY *->f GET *->f GET *->none GET * ALPHA STORE target".split()]
    replicate(Primary(calls), 1)
    assert copied == []


def test_a_round_that_meets_a_large_source_counts_its_commands_once() -> None:
    target, large, small = KEYS[:3]
    calls = [FILLS["set"](large, 1000), FILLS["set"](small, 3)]
    calls += [[b"INCR", b"counter"], [b"SINTERSTORE", target, small, large]] * 5
    primary = Primary(calls)
    primary.stream = encode("MULTI") + primary.stream + encode("EXEC")
    world = World(1, CALM)
    replicate(primary, 1, world)
    stats = [shard.executor.runner.command_statistics() for shard in world.shards]
    assert sum(one["incr"][0] for one in stats if "incr" in one) == 5


def test_commands_with_the_same_sources_take_three_waves_wherever_they_store() -> None:
    stores = b"".join(encode("SUNIONSTORE", key, *KEYS[:2]) for key in KEYS[2:])
    splitter = new_splitter()
    splitter.feed(stores)
    while round := splitter.split():
        splitter.consume(round)
    splitter.feed(stores * 100)
    round = splitter.split()
    round.check()
    assert (round.raw, round.waves) == (stores * 100, 3)


def test_a_step_that_copies_a_large_source_returns_its_transit_budget(copied: list[bytes]) -> None:
    calls = [FILLS["set"](key, 1000) for key in KEYS[1:3]]
    calls += [[b"SINTERSTORE", *KEYS[:3]]] * 3
    world = World(1, CALM)
    world.workers[-1].host.settings["transit-memory-budget"] = 1
    replicate(Primary(calls), 1, world)
    assert len(copied) >= 3
