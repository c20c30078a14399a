"""Measures scaling on all of the machine's cores, with requests that keep a shard busy.

Such requests leave the clients almost idle, so they can share the cores with the server. One
independent Redis per core shows what the machine can give.
"""

from __future__ import annotations

import os
import random
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import geometric_mean, median
from typing import Any, Final

from bench.macro import load, machine, overview, process
from bench.macro.cases import encode
from bench.macro.scenarios import Options, say
from bench.macro.servers import NEWEST, Server, compiled, start_redis, start_shardis
from bench.macro.throughput import table

REDIS, SEVERAL, ONE, DEFAULT, FIXED = "redis", "several", "one", "default", "fixed"
CLIENTS_PER_CPU: Final = 25
KEYS_PER_CPU: Final = 32
CPUS_PER_WORKER: Final = 4
ADAPTATION_SECONDS: Final = 20.0


@dataclass(frozen=True, slots=True)
class Request:
    name: str
    about: str
    command: str  # @a stands for a key number
    setup: str  # Lua that creates the keys of the number `n`


CART: Final = (
    "local cart = cjson.decode(redis.call('GET', KEYS[1])) local total = 0 "
    "for _, item in ipairs(cart) do total = total + item.price * item.count end "
    "cart[1].count = cart[1].count % 9 + 1 "
    "redis.call('SET', KEYS[1], cjson.encode(cart)) return total"
)


def rankings(size: int) -> Request:
    return Request(
        "rankings",
        f"`ZUNIONSTORE` of two sets of {size:,}",
        "ZUNIONSTORE {g@a}:all 2 {g@a}:a {g@a}:b",
        f"local size = {size} for i = 1, size do "
        "redis.call('ZADD', '{g'..n..'}:a', i * 7 % (size + 11), 'player'..i) "
        "redis.call('ZADD', '{g'..n..'}:b', i * 5 % (size + 7), 'player'..i + size / 3) end",
    )


def common_friends(size: int) -> Request:
    return Request(
        "common-friends",
        f"`SINTERCARD` of two sets of {size:,}",
        "SINTERCARD 2 {u@a}:a {u@a}:b",
        f"for i = 1, {size} do "
        "redis.call('SADD', '{u'..n..'}:a', 'user'..i) "
        "redis.call('SADD', '{u'..n..'}:b', 'user'..i * 2) end",
    )


def sorted_page(size: int) -> Request:
    return Request(
        "sorted-page",
        f"`SORT` for the highest 10 of {size:,}",
        "SORT_RO ids:@a DESC LIMIT 0 10",
        f"for i = 1, {size} do redis.call('RPUSH', 'ids:'..n, i * 7919 % 10007) end",
    )


REQUESTS: Final = (
    rankings(300),
    common_friends(2000),
    Request(
        "nearby",
        "`GEOSEARCH` for the nearest 5 of 1,000",
        "GEOSEARCH city:@a FROMLONLAT 13.25 52.25 BYRADIUS 15 km ASC COUNT 5",
        "for i = 1, 1000 do redis.call('GEOADD', 'city:'..n, 13 + i * 37 % 1000 / 2000, "
        "52 + i * 91 % 1000 / 2000, 'shop'..i) end",
    ),
    Request(
        "cart-script",
        "a script that updates 50 items of JSON",
        f'EVAL "{CART}" 1 cart:@a',
        "local cart = {} for i = 1, 50 do cart[i] = {sku = 'article-'..i, price = i * 3, "
        "count = 1} end redis.call('SET', 'cart:'..n, cjson.encode(cart))",
    ),
    sorted_page(1000),
)
LONG_REQUESTS: Final = rankings(3000), common_friends(15_000), sorted_page(10_000)
"""These take about a millisecond, so a server with one shard leaves the other cores idle."""


def busy_shards(options: Options, requests: Sequence[Request]) -> dict[str, Any]:
    """Run the requests on all servers, in interleaved rounds. Raises ServerFailed."""
    cpus, order = len(os.sched_getaffinity(0)), random.Random(options.seed)
    part: dict[str, Any] = {"machine": machine.describe(), "rounds": options.rounds, "samples": []}
    part["workloads"] = {request.name: request.about for request in requests}
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        run = partial(run_once, compiled("scripted_load.c", Path(folder)), cpus, options.seconds)
        rows: dict[str, list[Server]] = {}
        for row, starts in _starts(cpus).items():
            for start in starts:
                rows.setdefault(row, []).append(server := start())
                stack.callback(server.stop)
                fill(server, requests, cpus * KEYS_PER_CPU)
        say("letting the default adapt")
        deadline = time.monotonic() + ADAPTATION_SECONDS
        while time.monotonic() < deadline:
            run(rows[DEFAULT], requests[0])
        for number in range(options.rounds):
            say(f"round {number + 1}")
            for request in requests:
                for row in order.sample(list(rows), len(rows)):
                    sample = {"row": row, "workload": request.name}
                    part["samples"].append(sample | run(rows[row], request))
    return part


def _starts(cpus: int) -> dict[str, list[Callable[[], Server]]]:
    redis, workers = partial(start_redis, release=NEWEST), max(cpus // CPUS_PER_WORKER, 1)
    return {
        REDIS: [redis],
        SEVERAL: [redis] * cpus,
        ONE: [partial(start_shardis, 1, 1)],
        DEFAULT: [partial(start_shardis, 0, 0)],
        FIXED: [partial(start_shardis, workers, cpus)],
    }


def fill(server: Server, requests: Sequence[Request], keys: int) -> None:
    """Create the keys. Each script declares one of its own, so that it runs on a single shard."""
    for request in requests:
        script = f"local n = ARGV[1] {request.setup}".encode()
        key = next(word for word in request.command.split() if "@a" in word)
        numbers = (f"{number:06}" for number in range(keys))
        calls = (
            [b"EVAL", script, b"1", key.replace("@a", n).encode(), n.encode()] for n in numbers
        )
        load.pipeline(server, [(encode(call), 1) for call in calls])


def run_once(
    generator: Path, cpus: int, seconds: float, servers: Sequence[Server], request: Request
) -> dict[str, Any]:
    """Run one load generator per CPU, spread over the servers."""

    def drive(server: Server) -> list[float]:
        keys = cpus * KEYS_PER_CPU
        return overview.drive_script(
            generator, server, seconds, keys, [request.command], CLIENTS_PER_CPU, 1
        )

    roots = [pid for server in servers for pid in server.roots]
    before = process.cpu_seconds(roots)
    with ThreadPoolExecutor(cpus) as pool:
        runs = list(pool.map(drive, [servers[at % len(servers)] for at in range(cpus)]))
    used, operations = process.cpu_seconds(roots) - before, sum(run[0] for run in runs)
    return {
        "shape": overview.shape(servers[0]),
        "rate": round(operations / max(run[1] for run in runs)),
        "cpu_us": round(used / operations * 1e6, 1),
    }


def _values(part: dict[str, Any], row: str, workload: str, field: str) -> list[Any]:
    return overview.values(part["samples"], row, workload, field)


def ratio(
    part: dict[str, Any], row: str, workload: str, field: str = "rate", baseline: str = REDIS
) -> float:
    return overview.median_ratio(part["samples"], row, baseline, workload, field)


def mean_ratio(part: dict[str, Any], row: str, field: str = "rate", baseline: str = REDIS) -> float:
    return geometric_mean(ratio(part, row, name, field, baseline) for name in part["workloads"])


def busy_cores(part: dict[str, Any], row: str) -> float:
    """Return how many cores a server has kept busy."""
    samples = (sample for sample in part["samples"] if sample["row"] == row)
    return float(median(sample["rate"] * sample["cpu_us"] / 1e6 for sample in samples))


def markdown(part: dict[str, Any]) -> str:
    facts, names = part["machine"], part["workloads"]

    def shapes(row: str) -> str:
        seen = (one["shape"] for one in part["samples"] if one["row"] == row)
        return ", ".join(dict.fromkeys(seen))

    labels = {
        SEVERAL: f"{facts['cores_allowed']} Redis servers",
        ONE: "One shard",
        DEFAULT: f"Default ({shapes(DEFAULT)})",
        FIXED: f"Fixed ({shapes(FIXED)})",
    }
    cell = "{:.2f} ({:.2f})".format
    body = [
        [
            f"{name}: {about}",
            f"{median(_values(part, REDIS, name, 'rate')):,.0f}",
            *(cell(ratio(part, row, name), ratio(part, row, name, "cpu_us")) for row in labels),
        ]
        for name, about in names.items()
    ]
    means = (cell(mean_ratio(part, row), mean_ratio(part, row, "cpu_us")) for row in labels)
    cores = (f"{busy_cores(part, row):.2f}" for row in (REDIS, *labels))
    return (
        f"**Measured** on {facts['cores_allowed']} cores, which the clients share. Cells show the "
        "throughput, and in parentheses the CPU time per request,\nas ratios to one Redis 8; "
        f"medians of {part['rounds']} interleaved rounds. {facts['cpu']}, commit "
        f"{facts['commit']}.\n\n"
    ) + table(
        ["Workload", "One Redis, per second", *labels.values()],
        [*body, ["**Geometric mean**", "", *means], ["Busy cores", *cores]],
    )


def summary(heavy: dict[str, Any], long: dict[str, Any] | None) -> str:
    """Return the README's sentences."""
    text = (
        "On [heavy commands](docs/evaluate/benchmarks.md#busy-shards) of about 0.1 ms, it reaches "
        f"{mean_ratio(heavy, DEFAULT):.2f} times. Most of that is not scaling: one shard gives "
        f"{mean_ratio(heavy, ONE):.2f}, and a shard for each core {mean_ratio(heavy, FIXED):.2f}."
    )
    if long is None:
        return text
    return (
        f"{text}\n[Commands of a millisecond](docs/evaluate/benchmarks.md#long-commands) show "
        f"scaling: the default gives {mean_ratio(long, DEFAULT, baseline=ONE):.2f} times one shard "
        f"and {mean_ratio(long, DEFAULT):.2f} times Redis, where "
        f"{long['machine']['cores_allowed']} Redis servers give {mean_ratio(long, SEVERAL):.2f} "
        "times one."
    )
