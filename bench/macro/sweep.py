"""Measures the CPU time per call of every command, pipelined, as a ratio to Redis 8.

There are hundreds of commands to measure, so each run lasts only milliseconds. To make such short
runs comparable, the connections stay open and all servers get the same pre-encoded requests.
"""

from __future__ import annotations

import random
import socket
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from typing import Any

from bench.macro import load, machine, process
from bench.macro.cases import PLACEHOLDER, Case, Fill, encode, wire
from bench.macro.scenarios import Options, say, session
from bench.macro.servers import NEWEST, Server, ServerFailed, Variant, exchange
from bench.macro.throughput import geometric_mean, table
from protocol.replies import ReplyError, replies

REFERENCE = NEWEST
CONNECTIONS = 8
PIPELINES_MAX = 200  # per run
RECEIVE_BYTES = 1 << 20
RATIO_MAX = 1.5  # the target for commands that applications send at high rates
PUBLISHED = 10


class Driver:
    """Keeps connections to one server open, and measures its CPU time for pipelines of commands."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.pids = process.tree(server.roots[0])
        self.connections: list[socket.socket] = []
        self.connect()

    def connect(self) -> None:
        self.close()
        address = ("127.0.0.1", self.server.port)
        self.connections = [
            socket.create_connection(address, load.RUN_SECONDS_MAX) for _ in range(CONNECTIONS)
        ]

    def close(self) -> None:
        for connection in self.connections:
            connection.close()

    def cpu_seconds(self) -> float:
        return sum(map(process.own_cpu_seconds, self.pids))

    def run(self, case: Case, pipelines: Sequence[bytes], depth: int) -> float:
        """Send `pipelines` of `depth` requests each, and return the server's CPU µs per request.

        If the command of `case` consumes data, as LPOP does, enough data is loaded first. Raises
        ServerFailed on any error.
        """
        requests = len(pipelines) * depth
        if case.drain:
            needed = case.needed(requests, 0)
            fills = (part for fill in case.fills for part in wire(fill, fill.count or needed))
            load.pipeline(self.server, fills)
        before = self.cpu_seconds()
        for first in range(0, len(pipelines), CONNECTIONS):
            wave = pipelines[first : first + CONNECTIONS]
            for connection, pipeline in zip(self.connections, wave, strict=False):
                connection.sendall(pipeline)
            for connection in self.connections[: len(wave)]:
                receive(connection, depth)
        time.sleep(0.001)  # the clock of a running process lags until it is descheduled
        return (self.cpu_seconds() - before) * 1e6 / requests


def receive(connection: socket.socket, count: int) -> None:
    """Read this many replies. Raises ServerFailed if one is an error."""
    data = b""
    found: list[bytes] = []
    while len(found) < count:
        chunk = connection.recv(RECEIVE_BYTES)
        if not chunk:
            raise ServerFailed("the connection was closed")
        data += chunk
        try:
            found = replies(data)
        except ReplyError:  # the last reply is incomplete
            continue
    for reply in found:
        if reply.startswith(b"-"):
            raise ServerFailed(reply.decode(errors="replace").strip())


def pipelines_of(case: Case, count: int, depth: int, rng: random.Random) -> list[bytes]:
    """Encode `count` pipelines of `depth` commands, with a random number for each placeholder."""
    request = encode(case.command.encode("latin-1").split(b" "))
    template = request.replace(b"%", b"%%").replace(PLACEHOLDER, b"%012d") * depth
    numbers = range(case.needed(count * depth, 0) or case.span)
    draws = request.count(PLACEHOLDER) * depth
    return [template % tuple(rng.choices(numbers, k=draws)) for _ in range(count)]


def measure(
    drivers: dict[str, Driver], case: Case, options: Options, rng: random.Random
) -> dict[str, list[float]]:
    """Return each server's CPU µs per call of a case, with one value per round.

    An uncounted first run warms up the servers, and determines the length of the measured runs.
    """
    depth = options.depths[0]
    for driver in drivers.values():
        load.pipeline(driver.server, wire(Fill("FLUSHALL"), 1))
        load.load_case(driver.server, case)
    probe = pipelines_of(case, 2, depth, rng)
    cost_us = statistics.geometric_mean(
        max(driver.run(case, probe, depth), 0.1) for driver in drivers.values()
    )
    count = max(1, min(round(options.seconds * 1e6 / (cost_us * depth)), PIPELINES_MAX))
    samples: dict[str, list[float]] = {name: [] for name in drivers}
    for _ in range(options.rounds):
        pipelines = pipelines_of(case, count, depth, rng)
        for name in rng.sample(list(drivers), len(drivers)):
            samples[name].append(drivers[name].run(case, pipelines, depth))
    return samples


def sweep(variants: Sequence[Variant], options: Options, cases: Sequence[Case]) -> dict[str, Any]:
    """Measure each case on each server in `variants`, and return the comparison with Redis.

    The cases run one at a time. A case that gets an error reply is recorded as failed.
    """
    rng = random.Random(options.seed)
    rows: dict[str, dict[str, list[float]]] = {v.name: {} for v in variants if v.name != REFERENCE}
    failed: dict[str, str] = {}
    with session() as opened, ExitStack() as stack:
        for variant in variants:
            if opened.start(variant) is None:
                raise ServerFailed(f"{variant.name} is needed: {opened.failed}")
        drivers = {
            name: stack.enter_context(closing(Driver(server)))
            for name, server in opened.servers.items()
        }
        info = exchange(opened.servers[REFERENCE].port, b"INFO server\r\n").decode()
        for done, case in enumerate(cases):
            if done % 50 == 0:
                say(f"{done} of {len(cases)} cases")
            try:
                samples = measure(drivers, case, options, rng)
            except (ServerFailed, OSError) as failure:
                failed[case.name] = str(failure)
                for driver in drivers.values():
                    driver.server.assert_alive()
                    driver.connect()
                continue
            for name, row in rows.items():
                row[case.name] = summarize(samples[REFERENCE], samples[name])
    return {
        "failed": failed,
        "sweep": {
            "machine": machine.describe(),
            "redis": info.partition("redis_version:")[2].split()[0],
            "depth": options.depths[0],
            "rounds": options.rounds,
            "rows": rows,
        },
    }


def summarize(reference: Sequence[float], own: Sequence[float]) -> list[float]:
    """Return the medians of Redis's times (`reference`), of ours, and of the per-round ratios."""
    ratios = [ours / theirs for theirs, ours in zip(reference, own, strict=True)]
    return [round(statistics.median(values), 2) for values in (reference, own, ratios)]


def slowest(swept: dict[str, Any], count: int | None = PUBLISHED) -> str:
    """Format as Markdown the `count` benchmark cases that are slowest relative to Redis.

    `swept` holds the benchmark's results. If `count` is None, include all cases.
    """
    facts = swept["machine"]
    parts = [
        f"CPU time per call of all server processes, in pipelines of {swept['depth']}; medians of "
        f"{swept['rounds']} interleaved rounds.\n{facts['cpu']}, {facts['cores']} cores, commit "
        f"{facts['commit']}{' with uncommitted changes' * facts['dirty']}, {facts['time']}."
    ]
    for name, row in swept["rows"].items():
        if not row:
            continue
        ranked = sorted(row.items(), key=lambda item: -item[1][2])[:count]
        cells = [
            [f"`{case.replace('|', ' ')}`", *(f"{figure:.2f}" for figure in figures)]
            for case, figures in ranked
        ]
        ratios = [figures[2] for figures in row.values()]
        parts += [
            table(["Case", f"Redis {swept['redis']}, µs", f"{name}, µs", "Ratio"], cells),
            f"The geometric mean of all {len(row)} ratios is {geometric_mean(ratios):.2f}, and "
            f"{sum(ratio > RATIO_MAX for ratio in ratios)} are above {RATIO_MAX}.",
        ]
    return "\n\n".join(parts)


def render(result: dict[str, Any]) -> str:
    return slowest(result["sweep"], None)
