"""Benchmarks a server on emulated CPUs ("virtual cores"), as if each process had its own.

virtual_cores.c explains the method.
"""

from __future__ import annotations

import json
import math
import os
import platform
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from actors.system.container import cpu_quota
from bench.macro import overview
from bench.macro.servers import START_SECONDS_MAX, Server, ServerFailed, compiled
from bench.macro.workloads import WAIT, Workload
from protocol import knobs
from router.shape.advisor import SPLIT_TICKS
from shardctl.common.client import Client, ServerError, Target

TICK_MS: Final = 20
"""The interval between ticks of the `shards auto` policy, which is normally one second."""
STABLE_TICKS: Final = SPLIT_TICKS + 4
"""The ticks without a resize after which the shard count is considered stable."""
CHANGES_MAX: Final = 5
WATCH_SECONDS_MAX: Final = 10.0
SETTLE_SECONDS_MAX: Final = 120.0
WARM_UP_SECONDS: Final = 0.15
WINDOW_SECONDS_MIN: Final = 0.005
ROUND_TRIPS: Final = 9000
PIPELINES_PER_CLIENT: Final = (8, 120)
"""The minimum and maximum number of pipelines that each client sends in a run.

Within these bounds, a run has about ROUND_TRIPS round trips, or fewer with pipelining. The maximum
shortens runs with few clients. They take much virtual time, which is slow to emulate while
processes busy-poll."""

Prefix = tuple[str, ...]


def obstacle() -> str:
    """Return why this machine cannot simulate one CPU per server process, or "" if it can."""
    if (platform.system(), platform.machine()) != ("Linux", "x86_64"):
        return f"virtual cores need x86-64 Linux, not {platform.machine()} {platform.system()}"
    if cpu_quota() != math.inf:
        return "the server would size itself by this container's CPU quota"
    return ""


@dataclass(frozen=True, slots=True)
class Tools:
    """The paths of two compiled C helpers: the CPU emulator and the load generator.

    `library` is built from virtual_cores.c, and `generator` from scripted_load.c.
    """

    library: Path
    generator: Path

    @classmethod
    def build(cls, folder: Path) -> Tools:
        library = compiled("virtual_cores.c", folder, "-shared", "-fPIC", "-ldl", "-pthread")
        return cls(library, compiled("scripted_load.c", folder))


@dataclass(frozen=True, slots=True)
class Outcome:
    """The throughput and CPU use of one benchmark run on emulated CPUs, in emulated time."""

    rate: float  # operations per second of the main clients
    background_rate: float  # operations per second of the background clients
    cpus_used: float  # the average number of CPUs that the server kept busy


@contextmanager
def emulated(
    tools: Tools, cpus: int, keys: int, start: Callable[[Prefix], Server]
) -> Iterator[Machine]:
    """Start a server on `cpus` emulated CPUs, and yield a Machine that runs workloads on it.

    `start` launches the server. It is passed a wrapper command that turns the emulation on, and
    must run the server under it. `keys` is the number of keys that the workloads use.
    """
    with tempfile.NamedTemporaryFile(prefix="virtual-cores-", dir="/dev/shm") as shared:
        preload = " ".join([*os.environ.get("LD_PRELOAD", "").split(), str(tools.library)])
        prefix = ("env", f"LD_PRELOAD={preload}", f"VIRTUAL_CORES_FILE={shared.name}")
        tick = f"{knobs.VARIABLE}={os.environ.get(knobs.VARIABLE, '')},shape-tick-ms={TICK_MS}"
        server = start((*prefix, f"VIRTUAL_CORES_CPUS={cpus}", tick))
        try:
            yield Machine(server, tools.generator, prefix, keys)
        finally:
            server.stop()


class Machine:
    """Runs benchmark workloads against a server on emulated CPUs.

    The server's shard count changes only during `adapt`. Any method may raise ServerFailed or
    OSError.
    """

    def __init__(self, server: Server, generator: Path, prefix: Prefix, keys: int) -> None:
        self.server = server
        self._generator = generator
        self._prefix = prefix
        self._keys = keys
        self._is_adaptive = bool(overview.shape(server)) and self._policy()["mode"] == "auto"
        # Turn `shards auto` off, or it would reshard while the data is loading. Its sampling would
        # also distort the results, because it runs far more often under emulation.
        if self._is_adaptive:
            self._hold_shape()

    def prepare(self, workload: Workload) -> None:
        """Replace the server's data with the workload's, then warm up without CPU emulation."""
        overview.empty(self.server)
        overview.fill(self.server, workload, self._keys)
        self._warm_up(workload)

    def _warm_up(self, workload: Workload) -> None:
        """Run the workload briefly on the real CPUs, without the virtual core simulation.

        This also gives a server with `shards auto` (automatic resharding) time to detect that it is
        under load, which takes one cron period.
        """
        script, depth = _script(workload), workload.depth
        overview.drive_script(
            self._generator, self.server, WARM_UP_SECONDS, self._keys, script, 16, depth
        )

    def adapt(self, workload: Workload, clients: int) -> None:
        """Run `workload` until `shards auto` has settled on a shard count.

        Do nothing if the server has a fixed shard count.
        """
        if not self._is_adaptive:
            return
        for _ in range(CHANGES_MAX):
            before = self._shards()
            self._watch(workload, clients, before)
            policy = self._hold_shape()
            if self._shards() == before:
                return
            self._warm_up(workload)
            # After a merge, the server waits before it splits again. Turning `shards auto` on for
            # another round would end that wait.
            if policy["hold_seconds"]:
                return
        raise ServerFailed(f"the shard count changed {CHANGES_MAX} times under a steady load")

    def _watch(self, workload: Workload, clients: int, shards: int) -> None:
        """Run the workload with `shards auto`, until the server decides to change its shard count.

        If the server keeps the current count, `shards`, stop once it has had enough time to decide.
        """
        last_tick = self._policy()["ticks"] + STABLE_TICKS

        def has_decided() -> bool:
            policy = self._policy()
            return bool(policy["ticks"] >= last_tick or policy["target"] not in (0, shards))

        script = ["! CONFIG SET shards auto", *_script(workload)]
        if self._run(script, clients, workload.depth, WATCH_SECONDS_MAX, until=has_decided):
            raise ServerFailed(f"the policy did not run: {self._policy()}")

    def measure(self, workload: Workload, clients: int) -> Outcome:
        least, most = (clients * bound for bound in PIPELINES_PER_CLIENT)
        weight = (workload.commands.count(WAIT) + 1) * math.sqrt(workload.depth)
        pipelines = max(min(round(ROUND_TRIPS / weight), most), least)
        outcome = self._run(
            _script(workload), clients, workload.depth, WINDOW_SECONDS_MIN, pipelines
        )
        if outcome is None:
            raise ServerFailed(f"a process started or stopped in a run: {self.server.log_tail()}")
        return outcome

    def _run(
        self,
        script: list[str],
        clients: int,
        depth: int,
        seconds: float,
        pipelines: int = 0,
        *,
        until: Callable[[], bool] | None = None,
    ) -> Outcome | None:
        """Send the commands in `script` repeatedly on emulated CPUs, and return the measurements.

        The run continues until `seconds` have passed and `pipelines` pipelines of depth `depth`
        have completed. It stops early and returns None if `until()` becomes true, or if a server
        process starts or exits.
        """
        roles = overview.roles(self.server)
        pids = [*self.server.roots, *(pid for pid, role in roles.items() if role != "other")]
        figures = overview.drive_script(
            *(self._generator, self.server, seconds, self._keys),
            *(script, clients, depth),
            prefix=(*self._prefix, f"VIRTUAL_CORES_PIDS={' '.join(map(str, pids))}"),
            pipelines=pipelines,
            until=until,
        )
        if not figures:
            return None
        operations, elapsed, _, _, *others, busy = figures
        return Outcome(operations / elapsed, others[0] / elapsed if others else 0, busy / elapsed)

    def _hold_shape(self) -> dict[str, Any]:
        """Freeze the shard count once resharding settles, and return the policy's last state."""
        deadline, calm_checks = time.monotonic() + SETTLE_SECONDS_MAX, 0
        # Check twice, because the policy looks idle for a moment between changing the key groups
        # and resizing.
        while calm_checks < 2:
            time.sleep(2 * TICK_MS / 1000)
            policy = self._policy()
            is_calm = not policy["obstacle"] and policy["target"] in (0, self._shards())
            calm_checks = calm_checks + 1 if is_calm else 0
            if time.monotonic() > deadline:
                raise ServerFailed(f"the shape did not settle: {policy}")
        self._call("CONFIG", "SET", "shards", str(self._shards()))
        return policy

    def _shards(self) -> int:
        return list(overview.roles(self.server).values()).count("shards")

    def _policy(self) -> dict[str, Any]:
        return dict(json.loads(self._call("SHARDIS", "SHARDS"))["shape"])

    def _call(self, *words: str) -> str:
        try:
            target = Target("127.0.0.1", self.server.port, timeout_seconds=START_SECONDS_MAX)
            with Client(target) as client:
                return str(client.call(*words))
        except ServerError as error:
            raise ServerFailed(f"{' '.join(words)}: {error}") from None


def _script(workload: Workload) -> list[str]:
    if not workload.background:
        return list(workload.commands)
    return [*workload.commands, f"& {overview.BACKGROUND_CLIENTS}", *workload.background]
