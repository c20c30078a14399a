"""Runs two to four holders of memory at once, on a full server with the advised `maxmemory`.

A seed draws the holders, which of them stall, the AOF, and the numbers of workers and shards. The
test fails if the summed PSS passes the limit, if a healthy holder is dropped, if the memory does
not return, or if too few keys remain. If commands were refused although nothing stalled, Redis runs
the same draw: when it refuses nothing and stays a fifth below the limit, the refusals are a fault.

Every third seed draws a cache instead: often a tight one, or one in a cache database, whose keys
change type or size, perhaps beside a slow consumer. There the cache can always give way, and the
consumer can be dropped, so the test also fails if more than one command in a thousand is refused.

SHARDIS_PRESSURE_SEEDS    the seeds of the short run, separated by commas
SHARDIS_PRESSURE_SECONDS  the duration of the long run, which draws new seeds
SHARDIS_PRESSURE_TREE     another built tree to check
"""

from __future__ import annotations

import os
import random
import resource
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from tests.pressure.holders import (
    CACHE_WRITERS,
    HOLDERS,
    MAY_STALL,
    Holder,
    burst,
    monitor,
    replica,
    slow_consumer,
    sorted_sets,
    uploads,
)
from tests.pressure.scene import LIMIT_BYTES, MIB, Limited, Scene
from tests.support import processes
from tests.support.memory_peak import MemoryPeak
from tests.support.replicas import info
from tests.support.servers import Oracle, Server

SEEDS = list(map(int, os.environ.get("SHARDIS_PRESSURE_SEEDS", "7,8,20,3,51,57").split(",")))
LONG_SECONDS = float(os.environ.get("SHARDIS_PRESSURE_SECONDS", 1800))
UPLOADS_EVERY = 5
"""One in so many seeds adds many writers of large values to its holders."""
CACHE_EVERY = 3
REFUSED_SHARE_MAX = 0.001
KEYS_BYTES_MIN = 200 * MIB
PINNED_KEYS_BYTES_MIN = 100 * MIB
"""The gaps of evicted sorted sets stay resident, so such a cache loses more."""
LOAD_SECONDS = 8.0
RETURN_SECONDS = 20.0
KEPT_SHARE_MAX = 1 / 7
"""Of `maxmemory`. Defragmenting leaves up to a sixteenth, and the reclaimer ignores another."""
PROCESS_BYTES = 18 * MIB
"""The advice leaves this much for the replicator. Any new process may keep it."""

pytestmark = [
    pytest.mark.long,
    pytest.mark.usefixtures("ours_only"),
    pytest.mark.fresh_interpreter,
    pytest.mark.skipif(
        "asan" in os.environ.get("LD_PRELOAD", ""),
        reason="sanitizers take their own time and memory",
    ),
]


@pytest.fixture(autouse=True)
def prompt_readers():
    """By default, a reader waits 5 ms for the GIL after each recv while another holder encodes."""
    interval = sys.getswitchinterval()
    sys.setswitchinterval(0.0001)
    yield
    sys.setswitchinterval(interval)


@dataclass(frozen=True, slots=True)
class Draw:
    seed: int
    shards: int
    workers: int
    has_aof: bool
    holders: dict[Holder, bool]  # whether each one stalls
    maxmemory_percent: int = 0  # of the limit; 0 for the advice
    cache_database: int = 0
    has_sorted_sets: bool = False

    @property
    def is_cache(self) -> bool:
        return self.seed % CACHE_EVERY == 0

    @classmethod
    def of(cls, seed: int) -> Draw:
        rng = random.Random(seed)
        if seed % CACHE_EVERY == 0:
            stalls = dict.fromkeys(rng.sample(CACHE_WRITERS, rng.randint(1, 2)), False)
            if rng.random() < 0.5:
                stalls[slow_consumer] = rng.random() < 0.3
            elif seed % UPLOADS_EVERY in (1, 2):
                stalls[burst] = False
            shape = rng.choice([1, 2]), 1, rng.random() < 0.3
            cache = rng.choice([0, 80, 90]), rng.randrange(2), rng.random() < 0.5
            return cls(seed, *shape, stalls, *cache)
        holders = rng.sample(HOLDERS, rng.randint(2, 4))
        stalls = {one: one in MAY_STALL and rng.random() < 0.4 for one in holders}
        shape = rng.choice([1, 1, 2]), rng.choice([1, 1, 2]), rng.random() < 0.3
        if seed % UPLOADS_EVERY == 1:
            stalls[uploads] = False
        return cls(seed, *shape, stalls)

    def may_drop(self, holder: Holder) -> bool:
        """The uploads make up to a gigabyte of lines a second, so a monitor is a slow consumer."""
        return self.holders[holder] or (holder is monitor and uploads in self.holders)

    @property
    def options(self) -> tuple[str, ...]:
        policy = "--maxmemory-policy", "allkeys-lru"
        if self.cache_database:
            policy = "--cache-databases", f"allkeys-density {self.cache_database}"
        return (
            *(*policy, "--repl-diskless-sync-delay", "0"),
            *("--client-output-buffer-limit", "pubsub 0 0 0") * self.is_cache,
            *("--appendonly", "yes" if self.has_aof else "no"),
        )

    def __str__(self) -> str:
        names = ["stalled " * stalls + one.__name__ for one, stalls in self.holders.items()]
        shape = f"{self.shards} shards, {self.workers} workers" + ", AOF" * self.has_aof
        shape += f", maxmemory {self.maxmemory_percent}%" * bool(self.maxmemory_percent)
        shape += ", cache database" * self.cache_database + ", sorted sets" * self.has_sorted_sets
        return f"seed {self.seed} ({shape}; {', '.join(names)})"


@dataclass(frozen=True, slots=True)
class Outcome:
    peak_bytes: int
    excess_bytes: int  # still taken afterwards, beyond what may stay
    keys_bytes: int  # when the load ends
    replies: int
    refusals: int
    dropped: list[str]  # healthy holders


def describe(process: processes.Process) -> str:
    return f"{process.name}: {processes.memory_bytes([process.pid], 'Pss') // MIB} MB"


def play(draw: Draw, server: Server, maxmemory: int, return_seconds: float) -> Outcome:
    scene, dropped = Scene(server, draw.cache_database), []
    with MemoryPeak(server.pid) as memory:
        with scene.cleanup, ThreadPoolExecutor(len(draw.holders)) as pool:
            scene.fill(maxmemory, has_sorted_sets=draw.has_sorted_sets)
            before = memory.current_bytes() - PROCESS_BYTES * len(server.pids())
            runs = {
                one: pool.submit(one, scene, random.Random(f"{draw.seed}{one.__name__}"), stalls)
                for one, stalls in draw.holders.items()
            }
            time.sleep(LOAD_SECONDS)
            scene.over.set()
            for one, run in runs.items():
                try:
                    run.result()
                except OSError as error:
                    if not draw.may_drop(one):
                        dropped.append(f"{one.__name__}: {error!r}")
        keys = int(info(server, "memory")["used_memory"])
        deadline, kept_max = time.monotonic() + return_seconds, int(maxmemory * KEPT_SHARE_MAX)
        while True:
            allowed = before + PROCESS_BYTES * len(server.pids()) + kept_max
            excess = memory.current_bytes() - allowed
            if excess <= 0 or time.monotonic() > deadline:
                if excess > 0 and return_seconds:
                    print(*map(describe, filter(None, map(processes.process, server.pids()))))
                counts = scene.replies, scene.refusals
                return Outcome(memory.peak_bytes(), excess, keys, *counts, dropped)
            time.sleep(0.2)


def redis_serves_it_with_ease(draw: Draw, maxmemory: int) -> bool:
    server = Oracle(*draw.options)
    try:
        outcome = play(draw, server.start(), maxmemory, 0)
    finally:
        server.kill()
    print(f"  Redis: peak {outcome.peak_bytes // MIB} MB, {outcome.refusals} refusals")
    return not (outcome.refusals or outcome.dropped) and outcome.peak_bytes <= LIMIT_BYTES * 0.8


def faults_of(seed: int) -> list[str]:
    draw = Draw.of(seed)
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    server = Limited(draw.shards, draw.workers, draw.options)
    try:
        server.start()
        maxmemory = server.advised_maxmemory() - PROCESS_BYTES * (replica in draw.holders)
        maxmemory = LIMIT_BYTES * draw.maxmemory_percent // 100 or maxmemory
        # A cache's memory need not return, because the gaps between sorted sets stay resident.
        outcome = play(draw, server, maxmemory, 0 if draw.is_cache else RETURN_SECONDS)
    finally:
        server.kill()
    sizes = f"peak {outcome.peak_bytes // MIB} MB, keys {outcome.keys_bytes // MIB} MB"
    print(f"{draw}: {sizes}, {outcome.refusals} refusals")
    faults = [f"dropped {one}" for one in outcome.dropped]
    if outcome.peak_bytes > LIMIT_BYTES:
        faults.append(f"took {outcome.peak_bytes // MIB} MB")
    is_pinned = draw.has_sorted_sets or sorted_sets in draw.holders
    if outcome.keys_bytes < (PINNED_KEYS_BYTES_MIN if is_pinned else KEYS_BYTES_MIN):
        faults.append(f"has only {outcome.keys_bytes // MIB} MB of keys left")
    if outcome.excess_bytes > 0 and not draw.is_cache:
        faults.append(f"kept {outcome.excess_bytes / MIB:.1f} MB too much")
    if draw.is_cache and outcome.refusals > outcome.replies * REFUSED_SHARE_MAX:
        faults.append(f"refused {outcome.refusals} of {outcome.replies} commands")
    may_refuse = draw.is_cache or any(draw.holders.values())
    if outcome.refusals and not may_refuse and redis_serves_it_with_ease(draw, maxmemory):
        faults.append(f"refused {outcome.refusals} commands that Redis serves")
    return [f"{draw}: {fault}" for fault in faults]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_full_server_stays_within_its_limit(seed: int) -> None:
    assert faults_of(seed) == []


@pytest.mark.slow
@pytest.mark.timeout(0)
def test_a_full_server_stays_within_its_limit_for_long() -> None:
    deadline, faults = time.monotonic() + LONG_SECONDS, []
    while time.monotonic() < deadline:
        faults += faults_of(random.SystemRandom().randrange(1 << 30))
    assert not faults, "\n".join(faults)
