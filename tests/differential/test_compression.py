"""A seeded part of the comparisons with Redis and of the simulation, with every string compressed.

To run any other test that way, set SHARDIS_FORCE_COMPRESSION=1.
"""

from contextlib import closing

import pytest

from shards.keyspace.keyspace import FORCE_COMPRESSION
from tests.differential.conftest import is_72
from tests.differential.machine import FAMILIES, Machine
from tests.differential.test_differential import SEED, run_case
from tests.sim.world import Options, World, seeds
from tests.support.replicas import call, info
from tests.support.servers import Configuration, ServerPool
from tests.support.shard import Shard
from tests.support.soak import scaled

USERS = [one for one in FAMILIES if one.name in ("strings", "bitmaps", "hyperloglogs", "generic")]


@pytest.fixture(autouse=True)
def forced(monkeypatch):
    monkeypatch.setenv(FORCE_COMPRESSION, "1")


def test_replies_match_redis(oracle):
    assert len(USERS) == 4
    with closing(ServerPool()) as pool:
        server = pool.get(Configuration(shards=3, workers=1))
        call(server, "SET", "k", "v")
        assert info(server, "memory")["compressed_strings"] == "1"
        with closing(Machine(server, oracle, resp=2, oracle_is_72=is_72(oracle))) as machine:
            for case in range(scaled(2, 20)):
                for family in USERS:
                    run_case(machine, f"{SEED}:compressed:{family.name}:{case}", 2, family)


def test_the_simulation_matches_its_model():
    shard = Shard()
    shard.call("SET", "k", "v")
    assert shard.keyspace.compressed[0] == 1
    for seed in seeds(scaled(5, 80)):
        World(seed, Options()).run()
