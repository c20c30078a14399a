"""Compares the CPU time, recall and memory of vector sets with Redis 8.

    python -m bench.modules.vector_sets [--count N] [--dimension N] [--quantization Q8|NOQUANT|BIN]

Recall is the fraction of the true nearest neighbours that VSIM finds. On shardis, the benchmark
also measures how long a GET waits during slow operations on a large vector set.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import numpy as np
import redis

from bench.macro import load, process
from bench.macro.cases import encode
from bench.macro.servers import Server, start_redis, start_shardis
from protocol.slots import key_slot

KEY: Final = b"{a}set"
OTHER_KEY: Final = b"{b}set"  # on the other one of two shards
PIPELINE: Final = 100
QUERIES: Final = 1000
RECALL_QUERIES: Final = 100
LATENT_DIMENSION: Final = 24
SEARCHES: Final = {
    "VSIM": [],
    "VSIM, EF 20": [b"EF", b"20"],
    "VSIM, FILTER for 10 %": [b"FILTER", b".group == 3"],
}

Command = list[bytes]


def embeddings(count: int, dimension: int) -> list[bytes]:
    """Return `count` FP32 vectors. Like real embeddings, they are clustered near a subspace."""
    draw = np.random.default_rng(0)
    centres = draw.normal(size=(100, LATENT_DIMENSION))
    points = centres[draw.integers(100, size=count)] + draw.normal(size=(count, LATENT_DIMENSION))
    rows = points @ draw.normal(size=(LATENT_DIMENSION, dimension))
    rows += draw.normal(scale=2, size=rows.shape)
    return [row.tobytes() for row in rows.astype("<f4")]


def connect(server: Server) -> Any:
    return redis.Redis(port=server.port, protocol=2, socket_timeout=600)


def cpu_us(server: Server, commands: Sequence[Command]) -> float:
    chunks = [commands[at : at + PIPELINE] for at in range(0, len(commands), PIPELINE)]
    requests = [(b"".join(map(encode, chunk)), len(chunk)) for chunk in chunks]
    before = process.cpu_seconds(server.roots)
    load.pipeline(server, requests)
    return (process.cpu_seconds(server.roots) - before) * 1e6 / len(commands)


def recall(server: Server, searches: Sequence[Command]) -> float:
    """Return the recall of the VSIM `searches`: the fraction of the true top 10 that they find.

    Results are compared by score, so that ties do not count as misses.
    """
    found = 0
    with connect(server) as client:
        for search in searches[:RECALL_QUERIES]:
            scores, exact = (
                list(map(float, client.execute_command(*search, "WITHSCORES", *more)[1::2]))
                for more in ((), ("TRUTH",))
            )
            found += sum(score >= exact[-1] for score in scores)
    return found / RECALL_QUERIES / 10


def measure(server: Server, vectors: list[bytes], quantization: bytes) -> dict[str, float]:
    def add(name: int, vector: bytes) -> Command:
        options = [quantization, b"SETATTR", b'{"id":%d,"group":%d}' % (name, name % 10)]
        return [b"VADD", KEY, b"FP32", vector, b"item:%d" % name, *options]

    # NOTHREAD saves Redis the cost of a thread per query.
    searches = [[b"VSIM", KEY, b"FP32", one, b"NOTHREAD"] for one in vectors[:QUERIES]]
    stored = vectors[QUERIES:]
    empty = server.used_memory()
    rows = {"VADD, us": cpu_us(server, [add(*one) for one in enumerate(stored)])}
    rows["bytes per element"] = (server.used_memory() - empty) / len(stored)
    for name, options in SEARCHES.items():
        commands = [search + options for search in searches]
        rows[f"{name}, us"] = cpu_us(server, commands)
        rows[f"{name}, recall"] = recall(server, commands)
    rows["VSIM, TRUTH, us"] = cpu_us(server, [[*one, b"TRUTH"] for one in searches[:50]])
    names = [b"item:%d" % name for name in range(len(stored))]
    rows["VGETATTR, us"] = cpu_us(server, [[b"VGETATTR", KEY, name] for name in names])
    rows["VREM, us"] = cpu_us(server, [[b"VREM", KEY, name] for name in names[::7]])
    rows["recall after VREM"] = recall(server, searches)
    return rows


def longest_wait(server: Server, work: Callable[[], object]) -> tuple[float, float]:
    """Measure how long `work` stalls a two-shard server, by sending GETs to each shard.

    Return, in ms, the highest GET latency and the most CPU time that a shard used during one GET.
    """
    with connect(server) as client, ThreadPoolExecutor(1) as pool:
        info = client.info("everything")
        clocks = [Path(f"/proc/{info[f'shard{n}']['pid']}/schedstat") for n in range(2)]
        slowest = busiest = 0.0
        running = pool.submit(work)
        while not running.done():
            for key in ("{a}", "{b}"):
                before = [int(clock.read_text().split()[0]) for clock in clocks]
                started = time.perf_counter()
                client.get(key)
                slowest = max(slowest, time.perf_counter() - started)
                for clock, used in zip(clocks, before, strict=True):
                    busiest = max(busiest, int(clock.read_text().split()[0]) - used)
            time.sleep(0.001)
        running.result()
    return slowest * 1e3, busiest / 1e6


def report_waits(server: Server, primary: Server) -> None:
    client = connect(server)
    call = client.execute_command

    def persist(*command: str) -> None:
        call(*command)
        fields = ("rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled")
        while any(map(client.info("persistence").get, fields)):
            time.sleep(0.05)

    def move() -> None:
        call("SHARDIS", "MOVE", 0, key_slot(KEY))
        while json.loads(call("SHARDIS", "MOVES"))[0]["state"] in ("waiting", "moving"):
            time.sleep(0.05)

    def rewrite_as_commands() -> None:
        call("CONFIG", "SET", "aof-use-rdb-preamble", "no")
        persist("BGREWRITEAOF")
        call("CONFIG", "SET", "appendonly", "no")

    def synchronize() -> None:
        connect(primary).config_set("repl-diskless-sync-delay", 0)
        call("REPLICAOF", "127.0.0.1", primary.port)
        while client.info("replication")["master_link_status"] != "up":
            time.sleep(0.05)

    exact = ("VSIM", KEY, "ELE", "item:1", "TRUTH")
    steps: dict[str, Callable[[], object]] = {
        "VSIM TRUTH": lambda: call(*exact),
        "VSIM TRUTH, nothing matches": lambda: call(*exact, "FILTER", ".group < 0"),
        "BGSAVE": lambda: persist("BGSAVE"),
        "enabling the AOF": lambda: persist("CONFIG", "SET", "appendonly", "yes"),
        "COPY to another shard": lambda: call("COPY", KEY, OTHER_KEY),
        "DEL": lambda: call("DEL", OTHER_KEY),
        "slot move": move,
        "an AOF rewrite as commands": rewrite_as_commands,
        "COPY within a shard": lambda: call("COPY", KEY, OTHER_KEY),
        "DUMP and RESTORE": lambda: client.restore(OTHER_KEY, 0, client.dump(KEY), replace=True),
        "FLUSHALL": lambda: call("FLUSHALL"),
        "a full sync": synchronize,
    }
    for name, work in steps.items():
        waited, cpu = longest_wait(server, work)
        sys.stdout.write(f"GET during {name:<28}{waited:>8.1f} ms, shard CPU {cpu:.1f} ms\n")


def main() -> None:
    parser = argparse.ArgumentParser(description="Benchmark vector sets.")
    parser.add_argument("--count", type=int, default=100_000)
    parser.add_argument("--dimension", type=int, default=96)
    parser.add_argument("--quantization", choices=("Q8", "NOQUANT", "BIN"), default="Q8")
    options = parser.parse_args()
    vectors = embeddings(QUERIES + options.count, options.dimension)
    with ExitStack() as stack:
        stack.callback((ours := start_shardis(1, 2)).stop)
        stack.callback((theirs := start_redis(release="redis8")).stop)
        rows = [measure(one, vectors, options.quantization.encode()) for one in (ours, theirs)]
        sys.stdout.write(f"{'':<32}{'shardis':>10}{'Redis':>10}{'ratio':>8}\n")
        for name, value in rows[0].items():
            other = rows[1][name]
            sys.stdout.write(f"{name:<32}{value:>10.3f}{other:>10.3f}{value / other:>8.2f}\n")
        report_waits(ours, theirs)


if __name__ == "__main__":
    main()
