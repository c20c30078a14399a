"""Replays access traces against shardis and Redis with the same room for data, and counts misses.

    python -m bench.cache FOLDER [--sigma 0] [--share 0.15] [--requests 400000]

FOLDER holds the traces: each is an xz file of 32-bit key numbers. A miss is followed by a SET. The
traces have no sizes, so each key draws one from a log-normal distribution, independent of its
popularity. The servers' wall clocks run fast, so that a trace lasts about an hour for them. The
first fifth of a trace only warms the cache up.

A cell shows the share of requests that missed, and then the misses and the missed bytes as ratios
to Redis's LRU. The last row shows how much of its room each server used on average, since one that
evicts late would seem to miss less.
"""

from __future__ import annotations

import argparse
import array
import lzma
import math
import random
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean, geometric_mean
from typing import Final

from bench.macro import machine
from bench.macro.full_memory import Client
from bench.macro.servers import NEWEST, Server, compiled, start_redis, start_shardis
from bench.macro.throughput import table

SERVERS: Final = {
    "Redis 8, LRU": (0, "allkeys-lru"),
    "Redis 8, LFU": (0, "allkeys-lfu"),
    "Density, one shard": (1, "allkeys-density"),
    "Density, four shards": (4, "allkeys-density"),
}
"""The number of shards, or 0 for Redis, and the policy."""
BATCH: Final = 40
MEDIAN_BYTES: Final = 4000
REQUESTS_PER_SECOND: Final = 10_000
TRACE_SECONDS: Final = 3600
CLOCK_RATE_MAX: Final = 200
BATCHES_PER_READING: Final = 250


@dataclass
class Cache:
    server: Server
    client: Client
    room: int
    empty: int = 0  # used_memory without keys
    misses: int = 0
    missed_bytes: int = 0
    fills: list[float] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.empty = self.server.used_memory()
        self.client.call([("CONFIG", "SET", "maxmemory", self.empty + self.room)])

    def read(self, keys: Sequence[int], sizes: Sequence[int], *, counts: bool) -> None:
        replies = self.client.call([("GETRANGE", key, 0, 0) for key in keys])
        missed = {key for key, reply in zip(keys, replies, strict=True) if reply[:2] == b"$0"}
        replies = self.client.call([("SET", key, "v" * sizes[key]) for key in missed])
        if refused := [reply for reply in replies if reply[:1] != b"+"]:
            raise SystemExit(f"a write was refused: {refused[0]!r}")
        self.misses += len(missed) * counts
        self.missed_bytes += sum(sizes[key] for key in missed) * counts


def read_trace(path: Path, requests: int) -> list[int]:
    """Return the first requests, with the keys numbered in the order of their first use."""
    numbers: dict[int, int] = {}
    with lzma.open(path) as file:
        keys = array.array("I", file.read(4 * requests))
    return [numbers.setdefault(key, len(numbers)) for key in keys]


def start(shards: int, policy: str, clock: tuple[str, ...]) -> Server:
    options = "--maxmemory-policy", policy
    if shards:
        return start_shardis(1, shards, *options, prefix=clock)
    return start_redis(clock, NEWEST, (*options, "--hz", "500"))  # its LRU clock follows hz


def replay(trace: list[int], sigma: float, share: float, library: Path) -> list[Cache]:
    chance = random.Random(1)
    sizes = [1 + int(MEDIAN_BYTES * math.exp(chance.gauss(0, sigma))) for _ in set(trace)]
    rate = min(TRACE_SECONDS * REQUESTS_PER_SECOND // len(trace), CLOCK_RATE_MAX)
    clock = f"FAST_CLOCK_START={int(time.time())}", f"FAST_CLOCK_RATE={rate}"
    with ExitStack() as stack:
        caches = []
        for shards, policy in SERVERS.values():
            server = start(shards, policy, ("env", f"LD_PRELOAD={library}", *clock))
            stack.callback(server.stop)
            client = stack.enter_context(closing(Client(server)))
            caches.append(Cache(server, client, int(sum(sizes) * share)))
        began = time.monotonic()
        for at in range(0, len(trace), BATCH):
            is_warm = at >= len(trace) // 5
            for cache in caches:
                cache.read(trace[at : at + BATCH], sizes, counts=is_warm)
                if is_warm and at // BATCH % BATCHES_PER_READING == 0:
                    cache.fills.append((cache.server.used_memory() - cache.empty) / cache.room)
            time.sleep(max(began + at / REQUESTS_PER_SECOND - time.monotonic(), 0))
    return caches


def main() -> None:
    parser = argparse.ArgumentParser(description="Count cache misses on access traces.")
    parser.add_argument("folder", type=Path, help="of xz files with 32-bit key numbers")
    parser.add_argument("--requests", type=int, default=400_000)
    parser.add_argument("--share", type=float, default=0.15, help="of all keys' bytes that fits")
    parser.add_argument("--sigma", type=float, default=1.2, help="0 makes all sizes equal")
    options = parser.parse_args()
    if not (paths := sorted(options.folder.glob("*.xz"))):
        parser.error(f"{options.folder} has no .xz files")
    rows, results = [], []
    with tempfile.TemporaryDirectory() as folder:
        library = compiled("fast_clock.c", Path(folder), "-shared", "-fPIC", "-ldl")
        for path in paths:
            trace = read_trace(path, options.requests)
            caches = replay(trace, options.sigma, options.share, library)
            first, counted = caches[0], len(trace) * 4 / 5
            cells = (
                f"{one.misses / counted:.1%} ({one.misses / first.misses:.2f}, "
                f"{one.missed_bytes / first.missed_bytes:.2f})"
                for one in caches
            )
            rows.append([path.name.partition(".")[0], *cells])
            results.append(caches)
    columns = range(len(SERVERS))
    means = (geometric_mean(row[at].misses / row[0].misses for row in results) for at in columns)
    fills = (fmean(fill for row in results for fill in row[at].fills) for at in columns)
    rows.append(["Geometric mean", *(f"({mean:.2f})" for mean in means)])
    rows.append(["Room used", *(f"{fill:.1%}" for fill in fills)])
    sys.stdout.write(f"Commit {machine.describe()['commit']}.\n\n")
    sys.stdout.write(table(["Misses (ratio, ratio of bytes)", *SERVERS], rows) + "\n")


if __name__ == "__main__":
    main()
