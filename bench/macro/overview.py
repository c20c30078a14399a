"""The default scenario: application workloads, memory per key and startup, on every server."""

from __future__ import annotations

import os
import random
import shlex
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from pathlib import Path
from statistics import median
from typing import Any

from bench.macro import load, precision, process, scenarios
from bench.macro.cases import encode
from bench.macro.scenarios import Options, say
from bench.macro.servers import AOF_SUFFIX, DEFAULT, NEWEST, Server, ServerFailed, Variant, compiled
from bench.macro.workloads import VALUE, Workload
from scripts import oracles

BACKGROUND_CLIENTS = 4
PRELOAD_BATCH = 500
POLL_SECONDS = 0.03
ROLES = {"shardis-w": "workers", "shardis-s": "shards"}


def overview(
    variants: Sequence[Variant], options: Options, workloads: Sequence[Workload]
) -> dict[str, Any]:
    """Measure each server variant's workloads, memory use and startup, and return the results.

    The servers take turns: each round runs a workload on all of them, in random order.
    """
    order = random.Random(options.seed)
    samples: list[dict[str, Any]] = []
    with tempfile.TemporaryDirectory() as folder, scenarios.session() as session:
        generator = compiled("scripted_load.c", Path(folder))
        for variant in variants:
            session.start(variant)
        labels = {name: label(name, server) for name, server in session.servers.items()}
        for number in range(max(options.rounds, options.rounds_max)):
            for workload in workloads:
                if number >= options.rounds and (
                    session.failed or margin(samples, workload.name) <= precision.MARGIN_MAX
                ):
                    continue
                say(f"round {number + 1}: {workload.name}")
                for name in order.sample(list(session.servers), len(session.servers)):
                    server = session.servers[name]
                    sample = session.attempt(name, measure, generator, server, workload, options)
                    if sample is not None:
                        samples.append({"row": name, "workload": workload.name, **sample})
        for name, server in session.servers.items():  # `shards auto` may have resized one
            if label(name, server) != labels[name]:
                labels[name] += f", later {shape(server)}"
    in_memory = [variant for variant in variants if not variant.name.endswith(AOF_SUFFIX)]
    memory = scenarios.memory(in_memory, options)
    startup = scenarios.startup(in_memory, options)
    return {
        "labels": labels,
        "workloads": {workload.name: workload.about for workload in workloads},
        "samples": samples,
        "memory": memory["rows"],
        "startup": startup["rows"],
        "failed": session.failed | memory["failed"] | startup["failed"],
    }


def values(samples: Sequence[dict[str, Any]], row: str, workload: str, field: str) -> list[float]:
    """Return `field` from the samples of one server (`row`) and workload, in round order."""
    return [
        sample[field]
        for sample in samples
        if (sample["row"], sample["workload"]) == (row, workload) and field in sample
    ]


def median_ratio(
    samples: Sequence[dict[str, Any]], row: str, baseline: str, workload: str, field: str
) -> float:
    """Return the median of the rounds' ratios between two servers."""
    pairs = zip(*(values(samples, one, workload, field) for one in (row, baseline)), strict=True)
    return float(median(ours / theirs for ours, theirs in pairs))


def margin(samples: Sequence[dict[str, Any]], workload: str) -> float:
    """Return the margin of error of shardis's throughput relative to Redis 8; 0.05 means 5%.

    `workload` is measured both with and without the AOF, and the larger margin is returned.
    """
    rates = partial(values, samples, workload=workload, field="rate")
    return max(
        precision.margin(rates(DEFAULT + suffix), rates(NEWEST + suffix))
        for suffix in ("", AOF_SUFFIX)
    )


def measure(
    generator: Path,
    server: Server,
    workload: Workload,
    options: Options,
    *,
    generators: int = 1,
    clients: int = load.CLIENTS,
) -> dict[str, float]:
    """Run a workload once, and return its throughput, latencies and CPU time per operation.

    `generator` is the path of the load generator program. `generators` copies of it run at once,
    each with `clients` connections. The server is emptied afterwards. Raises ServerFailed on an
    error reply.
    """
    fill(server, workload, options.keys)
    drive = partial(drive_script, generator, server, options.seconds, options.keys)
    before = _cpu_by_role(server)
    with ThreadPoolExecutor(generators) as pool:
        foreground = [
            pool.submit(drive, workload.commands, clients, workload.depth)
            for _ in range(generators)
        ]
        if workload.background:
            drive(workload.background, BACKGROUND_CLIENTS, 1)
        counts, *times = zip(*(one.result() for one in foreground), strict=True)
    operations = sum(counts)
    seconds, p50_ms, p99_ms = map(max, times)
    sample = {"rate": operations / seconds, "p50_ms": p50_ms, "p99_ms": p99_ms}
    if not workload.background:  # background clients would inflate the CPU time
        for name, value in _cpu_by_role(server).items():
            sample[name] = (value - before.get(name, 0)) / operations
    empty(server)
    for path in server.directory.rglob("*.aof"):  # so that writeback can't slow the next run
        with path.open("rb") as file:
            os.fsync(file.fileno())
    return {name: round(value, 3) for name, value in sample.items()}


def fill(server: Server, workload: Workload, keys: int) -> None:
    if workload.preload:
        load.pipeline(server, _preload(keys))


def empty(server: Server) -> None:
    load.pipeline(server, [(encode([b"FLUSHALL", b"SYNC"]), 1)])


def drive_script(
    generator: Path,  # built from scripted_load.c
    server: Server,
    seconds: float,
    keys: int,
    commands: Sequence[str],
    clients: int,
    depth: int,
    *,
    prefix: Sequence[str] = (),  # a wrapper command to run the generator under
    # The last two apply only on emulated CPUs (virtual_cores.c).
    pipelines: int = 0,  # keep going until at least this many pipelines have completed
    until: Callable[[], bool] | None = None,  # once this returns True, stop and return []
) -> list[float]:
    """Send `commands` to `server` in a loop for `seconds`, using the program at `generator`.

    One pass through `commands` is an operation, and each client pipelines `depth` operations. In
    the commands, @a to @z stand for random numbers below `keys`.

    Return [operations, elapsed seconds, p50 latency in ms, p99 latency in ms, ...].
    """
    script = "".join("\t".join(shlex.split(command)) + "\n" for command in commands)
    optional = [pipelines] if pipelines else []
    arguments = map(str, (server.port, clients, depth, seconds, keys, *optional))
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [*prefix, generator, *arguments], stdin=pipe, stdout=pipe, stderr=pipe, text=True
    ) as child:
        stdin, stdout, stderr = filter(None, (child.stdin, child.stdout, child.stderr))
        try:
            with stdin:
                stdin.write(script)
            while until and child.poll() is None:
                if until():
                    child.send_signal(signal.SIGUSR1)
                    break
                time.sleep(POLL_SECONDS)
            output, errors = stdout.read(), stderr.read()
        except BaseException:
            child.kill()
            raise
    if child.returncode:
        raise ServerFailed(f"load generator exited with {child.returncode}: {errors.strip()}")
    return [float(number) for number in output.split()]


@cache
def _preload(keys: int) -> list[tuple[bytes, int]]:
    commands = [encode([b"SET", b"k:%06d" % number, VALUE.encode()]) for number in range(keys)]
    batches = (commands[first : first + PRELOAD_BATCH] for first in range(0, keys, PRELOAD_BATCH))
    return [(b"".join(batch), len(batch)) for batch in batches]


def roles(server: Server) -> dict[int, str]:
    """Map each of the server's PIDs to "workers", "shards" or "other"."""
    pids = (pid for root in server.roots for pid in process.tree(root))
    return {pid: ROLES.get(process.name(pid).rstrip("0123456789"), "other") for pid in pids}


def _cpu_by_role(server: Server) -> dict[str, float]:
    seconds: dict[str, float] = {}
    for pid, role in roles(server).items():
        seconds[role] = seconds.get(role, 0) + process.own_cpu_seconds(pid)
    seconds["total"] = sum(seconds.values())
    del seconds["other"]
    return {f"{role}_us": used * 1e6 for role, used in seconds.items()}


def shape(server: Server) -> str:
    """Return the numbers of running workers and shards, such as "5+3", or "" if not shardis."""
    counts = Counter(roles(server).values())
    return f"{counts['workers']}+{counts['shards']}" if counts["shards"] else ""


def label(name: str, server: Server) -> str:
    """Return a server's column heading, with its version or, for shardis, its process counts."""
    name = name.removesuffix(AOF_SUFFIX)
    if counts := shape(server):
        return name.replace("-", " ", 1) + ("" if counts in name else f" ({counts})")
    program = (process.PROC / str(server.roots[0]) / "exe").resolve()
    if program.name.startswith(("redis", "valkey")) and (version := oracles.version(program)):
        return f"{program.name.partition('-')[0].title()} {version}"
    return name
