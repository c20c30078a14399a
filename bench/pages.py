"""Compares the CPU time of GET and SET on cached pages with Redis 8's.

    python -m bench.pages [--kilobytes 16,50,100,200] [--rounds 7] [--tree FOLDER]

50 clients use one key, without pipelines. The relay is a C program that only copies bytes to a
Redis behind it, on a Unix socket, and its column includes that Redis. It shows what a hop between
processes costs. A cell is the median of the rounds' ratios.
"""

from __future__ import annotations

import argparse
import random
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Final

from bench.macro import load
from bench.macro.servers import NEWEST, Server, compiled, free_port, start_redis, start_shardis
from bench.macro.throughput import table

REDIS: Final = "Redis 8"
KILOBYTES_PER_RUN: Final = 400_000


def start_relay(folder: str) -> Server:
    path = f"{folder}/redis.sock"
    program = compiled("byte_relay.c", Path(folder))
    server = start_redis((), NEWEST, ("--unixsocket", path))
    server.port = free_port()
    server.launch(str(program), str(server.port), path)
    server.wait_ready()
    return server


def measure(servers: dict[str, Server], command: str, kilobytes: int, rounds: int) -> list[str]:
    """Return a row: Redis's CPU time for a request, and the other servers' ratios to it."""

    def run(name: str, command: str, requests: int) -> float:
        options = ["-t", command, "-d", str(kilobytes * 1000)]
        return load.benchmark(servers[name], name, [], options, 1, requests, 1).cpu_us

    times: dict[str, list[float]] = {name: [] for name in servers}
    for name in servers:
        run(name, "SET", 200)
    for _ in range(rounds):
        for name in random.sample(list(servers), len(servers)):
            times[name].append(run(name, command, KILOBYTES_PER_RUN // kilobytes))
    base = times.pop(REDIS)
    ratios = [median(a / b for a, b in zip(own, base, strict=True)) for own in times.values()]
    return [f"`{command}` of {kilobytes} kB", f"{median(base):.0f}", *(f"{r:.2f}" for r in ratios)]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--kilobytes", default="16,50,100,200", help="the sizes of the values")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--tree", type=Path, help="another built source tree to compare")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        starts: dict[str, Callable[[], Server]] = {
            REDIS: lambda: start_redis((), NEWEST),
            "shardis": lambda: start_shardis(0, 0),
            "Relay": lambda: start_relay(folder),
        }
        if arguments.tree:
            starts[arguments.tree.name] = lambda: start_shardis(0, 0, tree=arguments.tree)
        servers: dict[str, Server] = {}
        for name, start in starts.items():
            servers[name] = start()
            stack.callback(servers[name].stop)
        rows = [
            measure(servers, command, int(size), arguments.rounds)
            for command in ("GET", "SET")
            for size in arguments.kilobytes.split(",")
        ]
    sys.stdout.write(table(["Request", f"{REDIS}, µs", *list(servers)[1:]], rows) + "\n")


if __name__ == "__main__":
    main()
