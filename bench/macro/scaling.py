"""Measures how throughput scales with the number of CPUs, compared with Redis and Valkey.

The servers are pinned to N CPUs, and the load generators run on the rest, so the machine needs at
least 2N. Redis and Valkey are also measured with I/O threads.

To cover CPU counts that the machine is too small for, emulation.py repeats the workloads on
emulated CPUs.
"""

from __future__ import annotations

import contextlib
import os
import random
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from actors.system.container import processors
from bench.macro import emulation, machine, overview, scenarios, servers
from bench.macro.emulation import DEFAULT, FIXED, REFERENCE, Selection
from bench.macro.servers import Server, ServerFailed, Variant, program_of
from bench.macro.workloads import SCRIPTED, WORKLOADS, Workload
from scripts import oracles
from shardctl.common.client import Client, Target

REPLICATED = replace(WORKLOADS[0], name="cache-replicated", about="cache, with one replica")
CASES = [*WORKLOADS, *SCRIPTED, REPLICATED]
NOT_SWEPT = ("limiter-lua", "x-mset10", "x-mset10-p16", "x-multi-hot", "x-brpop3")
DEFAULT_CASES = [one for one in CASES if one.name not in NOT_SWEPT]
CPU_COUNTS = (2, 4, 8, 16, 32, 64, 128)
CLIENTS_MIN = 200
CLIENTS_PER_CPU = 16
ADAPTATION_SECONDS = 30.0
THREADED = ("redis8", "valkey9")
NO_SYNC_DELAY = ("--repl-diskless-sync-delay", "0")


@dataclass(frozen=True, slots=True)
class Point:
    """A server CPU count to benchmark, with the CPU IDs for the server and the load generators."""

    cpus: int
    server_cpus: Sequence[int]
    load_cpus: Sequence[int]

    @property
    def clients_per_generator(self) -> int:
        """The number of clients of each load generator. One generator runs per server CPU."""
        return max(CLIENTS_MIN // self.cpus, CLIENTS_PER_CPU)

    @property
    def pinning(self) -> tuple[str, ...]:
        return "taskset", "--cpu-list", ",".join(map(str, self.server_cpus))


def points(cpus: Sequence[int], wanted: Sequence[int] = ()) -> list[Point]:
    """Split the CPU IDs in `cpus` between server and load generators, once per server size.

    `wanted` lists the numbers of CPUs to give the server, or is empty for a default series. A
    number is skipped if it is below 2, or more than half of the CPUs.
    """
    half = len(cpus) // 2
    counts = sorted(wanted or {*CPU_COUNTS, half})
    return [Point(count, cpus[:count], cpus[count:]) for count in counts if 2 <= count <= half]


def usable_cpus() -> list[int]:
    """Return the IDs of the CPUs that this process may use, with sibling hyperthreads adjacent.

    Splitting the list therefore gives the server and the load separate physical cores.
    """

    def first_sibling(cpu: int) -> int:
        path = Path(f"/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list")
        with contextlib.suppress(OSError, ValueError):
            return int(path.read_text().replace("-", ",").split(",")[0])
        return cpu

    return sorted(sorted(os.sched_getaffinity(0)), key=first_sibling)[: processors()]


def sweep(
    options: scenarios.Options,
    workloads: Sequence[Workload],
    cpu_counts: Sequence[int] = (),
    client_counts: Sequence[int] = (),
) -> dict[str, Any]:
    """Measure each workload's throughput at each CPU count, and return the results.

    The counts run on emulated CPUs, and also on real ones if this machine has enough. Without
    `cpu_counts`, each method has its own default counts. REPLICATED runs only on real CPUs.
    """
    cpus = usable_cpus()
    releases = [release for release in THREADED if program_of(release)]
    reference = "redis8" if "redis8" in releases else "redis72"
    labels = {DEFAULT: "shardis default", FIXED: "shardis fixed", REFERENCE: _label(reference)}
    labels |= {name: f"{_label(name)} with I/O threads" for name in releases}
    facts, measured = machine.describe(), []
    failed: dict[str, str] = {}
    for point in points(cpus, cpu_counts):
        samples, failures = measure(point, options, workloads, reference, releases)
        measured += samples
        failed |= failures
    selection = Selection(
        cpu_counts or emulation.CPU_COUNTS,
        client_counts or emulation.CLIENT_COUNTS,
        [workload for workload in workloads if workload is not REPLICATED],
    )
    with _running_on(cpus[: emulation.CHECK_CPUS]):
        emulated = emulation.sweep(selection, options, reference)
    return {
        "machine": facts,
        "cpus": len(cpus),
        "rounds": options.rounds,
        "labels": labels,
        "measured": measured,
        **emulated,
        "failed": failed | emulated["failed"],
    }


def measure(
    point: Point,
    options: scenarios.Options,
    workloads: Sequence[Workload],
    reference: str,
    threaded: Sequence[str],
) -> tuple[list[dict[str, Any]], dict[str, str]]:
    """Run the workloads on the real CPUs in `point`. Return (samples, {failed server: error}).

    shardis is compared with the Redis release `reference`, such as "redis8". It is also compared
    with each Redis or Valkey release in `threaded`, which runs with I/O threads.
    """
    with (
        tempfile.TemporaryDirectory() as folder,
        scenarios.session() as session,
        _running_on(point.load_cpus),
    ):
        run = Run(point, session, Path(folder), options, reference)
        run.start(threaded)
        # The replicated workload goes last, because a replica permanently changes its primary.
        ordered = sorted(workloads, key=lambda workload: workload is REPLICATED)
        samples = [sample for workload in ordered for sample in run.measure(workload)]
    return samples, {f"{row} on {point.cpus} CPUs": why for row, why in session.failed.items()}


class Run:
    """Measures all servers at one CPU count, in interleaved rounds."""

    def __init__(
        self,
        point: Point,
        session: scenarios.Session,
        folder: Path,
        options: scenarios.Options,
        reference: str,
    ) -> None:
        self._point = point
        self._session = session
        self._options = options
        self._releases = dict.fromkeys((DEFAULT, FIXED, REFERENCE), reference)  # also of replicas
        self._order = random.Random(options.seed)
        self._generator = servers.compiled("scripted_load.c", folder)

    def start(self, threaded: Sequence[str]) -> None:
        """Start the servers that all workloads share: Redis, Valkey and fixed-size shardis.

        `threaded` lists the Redis and Valkey releases to run with I/O threads.
        """
        cpus, prefix = self._point.cpus, self._point.pinning
        self._releases |= {release: release for release in threaded}
        start = partial(servers.start_fixed, cpus, *NO_SYNC_DELAY, prefix=prefix)
        self._session.start(Variant(FIXED, "", start))
        for row in (REFERENCE, *threaded):
            flags = (*NO_SYNC_DELAY, "--io-threads", str(cpus if row in threaded else 1))
            start = partial(servers.start_redis, prefix, self._releases[row], flags)
            self._session.start(Variant(row, "", start))

    def measure(self, workload: Workload) -> Iterator[dict[str, Any]]:
        point, session, seconds = self._point, self._session, self._options.seconds
        scenarios.say(f"measuring: {point.cpus} CPUs, {workload.name}")
        # Restart the default server for each workload, because `shards auto` adapts to earlier
        # load.
        session.stop(DEFAULT)
        start = partial(servers.start_shardis, 0, 0, *NO_SYNC_DELAY, prefix=point.pinning)
        if session.start(Variant(DEFAULT, "", start)):
            session.attempt(DEFAULT, self._sample, DEFAULT, workload, ADAPTATION_SECONDS)
        running = session.servers
        with contextlib.ExitStack() as replicas:
            for row in list(running) if workload is REPLICATED else ():
                session.attempt(row, self._add_replica, row, replicas)
            for _ in range(self._options.rounds):
                for row in self._order.sample(list(running), len(running)):
                    if sample := session.attempt(row, self._sample, row, workload, seconds):
                        yield sample

    def _sample(self, row: str, workload: Workload, seconds: float) -> dict[str, Any]:
        point, server = self._point, self._session.servers[row]
        figures = overview.measure(
            self._generator,
            server,
            workload,
            replace(self._options, seconds=seconds),
            generators=point.cpus,
            clients=point.clients_per_generator,
        )
        return {
            "row": row,
            "workload": workload.name,
            "cpus": point.cpus,
            "clients": point.cpus * point.clients_per_generator,
            "shape": overview.shape(server),
            "rate": figures["rate"],
        }

    def _add_replica(self, row: str, replicas: contextlib.ExitStack) -> None:
        primary = ("--replicaof", "127.0.0.1", str(self._session.servers[row].port))
        replica = servers.start_redis(release=self._releases[row], options=primary)
        replicas.callback(replica.stop)
        _wait_until_online(self._session.servers[row])


def _wait_until_online(primary: Server) -> None:
    deadline = time.monotonic() + servers.START_SECONDS_MAX
    with Client(Target("127.0.0.1", primary.port)) as client:
        while "state=online" not in str(client.call("INFO", "replication")):
            if time.monotonic() > deadline:
                raise ServerFailed("the replica did not sync")
            time.sleep(0.05)


def _label(release: str) -> str:
    program = program_of(release)
    if program is None:
        raise ServerFailed(oracles.advice(release))
    return f"{program.name.partition('-')[0].title()} {oracles.version(program)}"


@contextlib.contextmanager
def _running_on(cpus: Sequence[int]) -> Iterator[None]:
    """Confine this process and its new children (load generators and replicas) to `cpus`."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cpus or before)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)
