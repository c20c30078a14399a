"""Every admin operation, in random order, on gigabytes of data with thousands of clients.

The primary has the advised `maxmemory` for its memory limit, and is 90% full. Each round starts
with the AOF and a replica, and one writer never pauses.
"""

import os
import time
from random import Random

import pytest

from tests.production import dataset
from tests.production.crowd import CLIENTS, check_and_remove_writes
from tests.production.meters import GROWTH_ROUNDS, MIB, Growth, PeakMemory
from tests.production.operations import (
    LIMIT,
    OPERATIONS,
    REPLACEMENTS,
    SIZING,
    Round,
    attach_replica,
    enable_aof,
)
from tests.production.servers import assert_same_data, ctl, production
from tests.production.writers import Repeater

pytestmark = [pytest.mark.slow, pytest.mark.timeout(0), pytest.mark.usefixtures("ours_only")]
ROUNDS = int(os.environ.get("SHARDIS_SOAK_ROUNDS", GROWTH_ROUNDS + 1))


def test_admin_operations_lose_nothing_and_leak_nothing(capsys):
    seed = int(os.environ.get("SHARDIS_SOAK_SEED", Random().randrange(1_000_000)))
    random, growth, figures = Random(seed), Growth(), []
    with capsys.disabled(), production("primary", **SIZING) as primary:
        print(f"\nSHARDIS_SOAK_SEED={seed}: {dataset.SIZE_MB} MiB, {CLIENTS} clients")
        print(f"memory limit {LIMIT // MIB:,} MiB, maxmemory {SIZING['maxmemory'] // MIB:,} MiB")
        primary.boot()
        if primary.report("SHARDS")["shards"] == 1:  # the default on a small machine
            ctl(primary, "shards", "add", 1)
        dataset.load(primary)
        digest = primary.digest()
        for number in range(ROUNDS):
            operations = OPERATIONS + ([] if number else REPLACEMENTS)
            random.shuffle(operations)
            dataset.add_active_keys(primary)
            with Round(primary, random) as run:
                figures += _operate(run, [enable_aof, attach_replica, *operations])
                _verify(run, digest)
            _settle(primary)
            growth.sample(primary.pids())
            print(f"round {number + 1}: {run.crowd.answered:,} commands answered\n{growth}")
        pause, _, name = max(figures)
        print(f"longest pause: {pause * 1000:,.0f} ms, in {name}")
        _, peak, name = max(figures, key=lambda row: row[1])
        print(f"peak memory: {peak / MIB:,.0f} MiB, in {name}")
        assert peak <= LIMIT
        assert not growth.leaks()


def _operate(run, operations):
    """Run each operation under client load, and yield (pause, peak memory, name) for it.

    The pause is the longest wait for a write, in seconds. The memory is the primary's, in bytes.
    """
    with (
        run.crowd as crowd,
        PeakMemory(run.primary) as memory,
        Repeater(run.serving, dataset.activity) as writer,
    ):
        crowd.await_service()
        assert int(run.primary.fields("clients")["connected_clients"]) >= CLIENTS
        crowd.take_longest_pause()
        for operation in operations:
            print(f"{operation.__name__:20}", end="", flush=True)
            began, writes = time.monotonic(), writer.answered
            operation(run)
            pause, peak = crowd.take_longest_pause(), memory.take()
            took = time.monotonic() - began
            rate = (writer.answered - writes) / took
            print(
                f"{took:6.1f} s, pause {pause * 1000:7,.0f} ms, peak {peak / MIB:6,.0f} MiB, "
                f"writer {rate:7,.0f}/s"
            )
            yield pause, peak, operation.__name__


def _verify(run, digest):
    assert_same_data(run.primary, run.replica)
    run.replica.crash()
    _check_data(run.primary, run.crowd.counts(), digest)
    for copy, counts in run.copies:
        copy.boot()
        _check_data(copy, counts, digest)
        copy.crash()


def _check_data(node, counts, digest):
    check_and_remove_writes(node, counts)
    dataset.check_and_remove_active_keys(node)
    dataset.check(node)
    assert node.digest() == digest, f"{node.name} has other data"


def _settle(primary):
    """Disable the AOF, rebalance the shards, wait for saves to end, and purge unused memory.

    Doing this after each round of the soak test makes the rounds' measurements comparable.
    """
    primary.configure("appendonly", "no")
    ctl(primary, "rebalance", "--by", "memory", "--yes")
    primary.await_fields("persistence", rdb_bgsave_in_progress=0, aof_rewrite_in_progress=0)
    primary.insist("MEMORY", "PURGE")
