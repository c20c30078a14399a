"""Measures how throughput scales with the number of CPUs, compared with Redis and Valkey.

To measure N real CPUs, the machine needs at least 2N: the servers are pinned to N of them, and the
load runs on the others. In these runs, Redis and Valkey are also measured with I/O threads.
emulation.py runs the same workloads on virtual cores.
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
from bench.macro.servers import Server, ServerFailed, Variant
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
ADAPTATION_SECONDS = 10.0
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
    """Return the ways to split `cpus` between the server and the load generator.

    `wanted` lists how many CPUs to give the server, with one Point for each count. The default is
    CPU_COUNTS, and also `len(cpus) // 2`. A count is skipped if it is below 2 or above `len(cpus)
    // 2`.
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
    """Measure how throughput scales with the number of CPUs, and return the results.

    Each CPU count is measured on emulated CPUs (see emulation.py), and also on real ones if this
    machine has enough. The emulation's accuracy is checked against a run on real CPUs.
    """
    cpus = usable_cpus()
    releases = [release for release in THREADED if oracles.find(release)]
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
    """Run the workloads at one CPU count, on real rather than emulated CPUs.

    `point` says which CPUs the servers and the load generators may use. `reference` is the Redis
    release to compare with. The releases in `threaded` run with I/O threads. Return the samples,
    and the error of each server that failed.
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
        """Start the Redis and Valkey servers, and shardis with a fixed number of shards.

        The releases in `threaded` run with I/O threads. shardis with default settings is not
        started here, because `measure` starts it anew for each workload.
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
    program = oracles.find(release)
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
