"""Time series: CPU time per command and memory per sample.

    python -m bench.modules.timeseries [--quick] [--shards N] [--redistimeseries PATH]

With --redistimeseries, the same benchmarks also run on Redis 7.2 with that module, for comparison.
"""

from __future__ import annotations

import argparse
import re
import socket
import sys
import time
from collections.abc import Iterator
from random import Random
from typing import Final

from bench.macro import load, process
from bench.macro.cases import encode
from bench.macro.servers import Server
from bench.modules.servers import with_reference

SERIES: Final = 200
PIPELINE: Final = 200
MADD_SAMPLES: Final = 20
QUERIES: Final = {  # name -> the command, and how many times to send it
    "TS.GET": ("TS.GET {key}", 40_000),
    "TS.RANGE, 10 samples": ("TS.RANGE {key} 500000 509999", 10_000),
    "TS.RANGE, all": ("TS.RANGE {key} - +", 400),
    "TS.RANGE, avg": ("TS.RANGE {key} - + AGGREGATION avg 60000", 4000),
    "TS.REVRANGE, COUNT 10": ("TS.REVRANGE {key} - + COUNT 10", 10_000),
    "TS.MRANGE, 20 series, max": ("TS.MRANGE - + AGGREGATION max 60000 FILTER group=1", 400),
    "TS.MRANGE, GROUPBY": ("TS.MRANGE - + FILTER group=1 GROUPBY group REDUCE sum", 200),
}


def samples(prefix: str, length: int) -> Iterator[str]:
    """Yield "key timestamp value" for `length` samples per series, one second apart.

    There are SERIES series, whose keys are `prefix` followed by a number.
    """
    draw = Random(0)
    for second in range(length):
        for number in range(SERIES):
            yield f"{prefix}{number} {second * 1000} {draw.gauss(20, 2):.1f}"


def workloads(length: int) -> Iterator[tuple[str, list[str]]]:
    """Yield each workload's name and commands, for series of `length` samples.

    A workload with an empty name only sets up the following ones, and is not reported.
    """
    yield "", [f"TS.CREATE a{n} LABELS group {n % 10}" for n in range(SERIES)]
    yield "TS.ADD", [f"TS.ADD {sample}" for sample in samples("a", length)]
    yield "", [f"TS.CREATE {prefix}{n}" for prefix in ("m", "r", "d") for n in range(SERIES)]
    many = list(samples("m", length))
    groups = (many[at : at + MADD_SAMPLES] for at in range(0, len(many), MADD_SAMPLES))
    yield f"TS.MADD, {MADD_SAMPLES} samples", [f"TS.MADD {' '.join(some)}" for some in groups]
    for name, (line, count) in QUERIES.items():
        yield name, [line.format(key=f"a{n % SERIES}") for n in range(count)]
    yield "", [f"TS.CREATERULE r{n} d{n} AGGREGATION avg 60000" for n in range(SERIES)]
    yield "TS.ADD with a rule", [f"TS.ADD {sample}" for sample in samples("r", length)]
    later = range(length, length + 20_000)
    yield "TS.ADD with a rule, 1 series", [f"TS.ADD r0 {second * 1000} 20.5" for second in later]
    yield from linked_workloads()


def linked_workloads() -> Iterator[tuple[str, list[str]]]:
    """Yield the workloads that need both keys of a rule, or all shards."""
    names = range(10 * SERIES)
    yield "", [f"TS.CREATE {prefix}{n} LABELS id {prefix}{n}" for prefix in "st" for n in names]
    yield "TS.CREATERULE", [f"TS.CREATERULE s{n} t{n} AGGREGATION sum 1" for n in names]
    pairs = ((f"TS.ADD s{n} {time} 1", f"EXPIRE s{n} 900") for time in range(10) for n in names)
    yield "Closing TS.ADD and EXPIRE", [line for pair in pairs for line in pair]
    yield "TS.GET LATEST", [f"TS.GET t{n} LATEST" for n in names] * 10
    yield "TS.RANGE LATEST", [f"TS.RANGE t{n} 5 + LATEST" for n in names] * 10
    yield "TS.MGET, 1 series", [f"TS.MGET FILTER id=s{n}" for n in names] * 5
    yield "TS.MGET LATEST, 1 series", [f"TS.MGET LATEST FILTER id=t{n}" for n in names] * 5
    yield "TS.DELETERULE", [f"TS.DELETERULE s{n} t{n}" for n in names]


def cost(server: Server, lines: list[str]) -> tuple[float, float]:
    """Run the commands in `lines`. Return the CPU µs per command, and the commands per second."""
    calls = [encode(line.encode().split()) for line in lines]
    chunks = [calls[at : at + PIPELINE] for at in range(0, len(calls), PIPELINE)]
    requests = [(b"".join(chunk), len(chunk)) for chunk in chunks]
    before, started = process.cpu_seconds(server.roots), time.perf_counter()
    load.pipeline(server, requests)
    seconds = time.perf_counter() - started
    return (process.cpu_seconds(server.roots) - before) * 1e6 / len(lines), len(lines) / seconds


def bytes_per_sample(server: Server, length: int) -> float:
    with socket.create_connection(("127.0.0.1", server.port)) as connection:
        connection.sendall(encode([b"MEMORY", b"USAGE", b"a0"]))
        return int(re.findall(rb"\d+", connection.recv(64))[0]) / length


def show(name: str, values: list[float], unit: str) -> None:
    cells = "".join(f"{value:>12.2f}" for value in values)
    ratio = f"  ratio {values[0] / values[1]:.2f}" if len(values) > 1 and values[1] else ""
    sys.stdout.write(f"{name:<28}{cells} {unit:<7}{ratio}\n")


def main() -> None:
    parser = argparse.ArgumentParser(description="Benchmark time series.")
    parser.add_argument("--quick", action="store_true", help="short series")
    parser.add_argument("--redistimeseries", metavar="PATH", help="the module to compare with")
    parser.add_argument("--shards", type=int, default=0, help="default: automatic")
    options = parser.parse_args()
    length = 1000 if options.quick else 10_000
    module = options.redistimeseries
    with with_reference("RedisTimeSeries", "redis72", module, options.shards) as servers:
        sys.stdout.write(f"{'':<28}{''.join(f'{name[:11]:>12}' for name in servers)}\n")
        for name, lines in workloads(length):
            results = [cost(server, lines) for server in servers.values()]
            if name:
                show(name, [cpu_us for cpu_us, _ in results], "us CPU")
            if "ADD" in name:
                show("", [rate / 1000 for _, rate in results], "k/s")
        show("Memory per sample", [bytes_per_sample(one, length) for one in servers.values()], "B")


if __name__ == "__main__":
    main()
