"""Measures what a few clients get, and what one connection for a whole application costs."""

from __future__ import annotations

import random
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median, quantiles
from typing import Any, Final

import redis

from bench.macro import machine, overview, process
from bench.macro.scenarios import Options, say
from bench.macro.servers import NEWEST, Server, compiled, start_redis, start_shardis
from bench.macro.throughput import table
from bench.macro.workloads import VALUE, Workload

REDIS, DEFAULT, FOUR = "redis", "default", "four"
STARTS: Final[dict[str, Callable[[], Server]]] = {
    REDIS: partial(start_redis, release=NEWEST),
    DEFAULT: partial(start_shardis, 0, 0),
    FOUR: partial(start_shardis, 0, 4),
}
VISITORS: Final = 30


@dataclass(frozen=True, slots=True)
class Load:
    name: str
    about: str
    commands: tuple[str, ...]  # of one round trip (scripted_load.c); none: redis-py sends GET
    clients: int = 1


def _gets(count: int) -> list[str]:
    return [f"GET k:@{letter}" for letter in "abcdefgh"[:count]]


def _visits(*commands: str) -> tuple[str, ...]:
    return "^ HELLO 3", *(one.format(at) for at in range(VISITORS) for one in commands)


JOIN, LEAVE = "SUBSCRIBE visitor:@a:{}", "UNSUBSCRIBE visitor:@a:{}"
CONDITION: Final = "WATCH lock", "GET lock", "MULTI"
ONE_CLIENT: Final = Load("one", "1 client", ("GET k:@a",))
CLIENTS: Final = (
    ONE_CLIENT,
    Load("four", "4 clients", ONE_CLIENT.commands, 4),
    Load("fifty", "50 clients", ONE_CLIENT.commands, 50),
    Load("redis-py", "A loop in redis-py", ()),
)
PATTERNS: Final = (
    Load("plain", "Eight `GET`s and a `SET`", (*_gets(8), f"SET k:@a {VALUE}")),
    Load(
        "condition",
        "`SET`, `EXEC`, four `GET`s, `WATCH`, `GET`, `MULTI`: a conditional transaction in .NET",
        (*(f"^ {one}" for one in CONDITION), "SET lock @a", "EXEC", *_gets(4), *CONDITION),
    ),
    Load(
        "visitors",
        f"{VISITORS} times `SUBSCRIBE`, `GET`, `UNSUBSCRIBE`, `GET`: a channel for each visitor",
        _visits(JOIN, "GET k:@a", LEAVE, "GET k:@b"),
    ),
)
LOADS: Final = CLIENTS + PATTERNS


def few_clients(options: Options, loads: Sequence[Load]) -> dict[str, Any]:
    """Run the loads on all servers, in interleaved rounds. Raises ServerFailed."""
    order = random.Random(options.seed)
    part: dict[str, Any] = {"machine": machine.describe(), "rounds": options.rounds, "samples": []}
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        generator, servers = compiled("scripted_load.c", Path(folder)), {}
        for row, start in STARTS.items():
            servers[row] = server = start()
            stack.callback(server.stop)
            overview.fill(server, Workload("", "", (), preload=True), options.keys)
        for number in range(options.rounds):
            say(f"round {number + 1}")
            for load in loads:
                for row in order.sample(list(servers), len(servers)):
                    sample = run_once(generator, servers[row], load, options)
                    part["samples"].append({"row": row, "workload": load.name} | sample)
    return {"few_clients": part, "failed": {}}


def run_once(generator: Path, server: Server, load: Load, options: Options) -> dict[str, float]:
    """Return the rate of round trips, their latency, and the server's CPU time for each."""
    before = process.cpu_seconds(server.roots)
    if load.commands:
        count, seconds, p50_ms, p99_ms = overview.drive_script(
            generator, server, options.seconds, options.keys, load.commands, load.clients, 1
        )
    else:
        count, seconds, p50_ms, p99_ms = _loop_in_redis_py(server, options)
    used = process.cpu_seconds(server.roots) - before
    sample = {"rate": count / seconds, "cpu_us": used / count * 1e6}
    sample |= {"p50_us": p50_ms * 1e3, "p99_us": p99_ms * 1e3}
    return {name: round(value, 1) for name, value in sample.items()}


def _loop_in_redis_py(server: Server, options: Options) -> list[float]:
    """Return the same figures as `overview.drive_script`."""
    times_ms: list[float] = []
    with redis.Redis("127.0.0.1", server.port) as client:
        client.ping()
        began = last = time.perf_counter()
        while last < began + options.seconds or len(times_ms) < 2:
            client.get(b"k:%06d" % random.randrange(options.keys))
            times_ms.append(((now := time.perf_counter()) - last) * 1e3)
            last = now
    return [len(times_ms), last - began, median(times_ms), quantiles(times_ms, n=100)[-1]]


def value(part: dict[str, Any], row: str, load: Load, field: str) -> float:
    return median(overview.values(part["samples"], row, load.name, field))


def ratio(part: dict[str, Any], row: str, load: Load, field: str = "rate") -> float:
    return overview.median_ratio(part["samples"], row, REDIS, load.name, field)


def _measured(part: dict[str, Any], loads: Sequence[Load]) -> list[Load]:
    names = {sample["workload"] for sample in part["samples"]}
    return [load for load in loads if load.name in names]


def markdown(part: dict[str, Any]) -> str:
    def latency(row: str, load: Load) -> str:
        return " / ".join(f"{value(part, row, load, field):,.0f}" for field in ("p50_us", "p99_us"))

    clients = [
        [
            load.about,
            f"{value(part, REDIS, load, 'rate'):,.0f}",
            *(f"{ratio(part, row, load):.2f}" for row in (DEFAULT, FOUR)),
            *(latency(row, load) for row in (REDIS, DEFAULT)),
        ]
        for load in _measured(part, CLIENTS)
    ]
    patterns = [
        [
            load.about,
            f"{value(part, REDIS, load, 'cpu_us'):.0f}",
            *(f"{ratio(part, row, load, 'cpu_us'):.1f}" for row in (DEFAULT, FOUR)),
        ]
        for load in _measured(part, PATTERNS)
    ]
    facts, shapes = part["machine"], ["Default", "Four shards"]
    return "\n\n".join(
        [
            "Each client sends one `GET` at a time, over loopback. Throughput is a ratio to Redis "
            f"8, and latency is p50 / p99.\nMedians of {part['rounds']} interleaved rounds. "
            f"{facts['cpu']}, {facts['cores_allowed']} cores, commit {facts['commit']}.",
            table(["", "Redis, per second", *shapes, "Redis, µs", "Default, µs"], clients),
            "Some client libraries pipeline a whole application on one connection. These are the "
            "server's CPU times for one round trip,\nas ratios to Redis 8.",
            table(["Each round trip has", "Redis, µs", *shapes], patterns),
        ]
    )


def summary(part: dict[str, Any]) -> str:
    """Return the README's sentence."""
    one, four, _, python = (ratio(part, DEFAULT, load) for load in CLIENTS)
    ours, theirs = (value(part, row, ONE_CLIENT, "p50_us") for row in (DEFAULT, REDIS))
    return (
        "**[A few clients](docs/evaluate/benchmarks.md#few-clients) are slower than on Redis.** "
        f"One gets {one:.2f} of its throughput, four get {four:.2f}, and a redis-py loop "
        f"{python:.2f}.\nEach command makes a hop between two processes, so a `GET` takes "
        f"{ours:.0f} µs instead of {theirs:.0f}. Across a network, that matters little."
    )
