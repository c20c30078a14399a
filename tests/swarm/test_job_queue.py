"""Test that a BullMQ job queue survives faults in its server without an operator's help.

Each test runs a primary, a replica and three sentinels, and injects one fault into the primary.
Jobs must flow again, and no confirmed job may be lost.

The test sends no commands to repair anything. It only removes the cause, for example by freeing
disk space, or by restarting a dead server as a service manager would.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.integration.test_programs_bullmq import SOURCE, packages  # noqa: F401
from tests.sentinel.fleet import PATIENCE_SECONDS, Fleet
from tests.support import processes
from tests.support.servers import ROOT
from tests.swarm.nodes import Node, until

pytestmark = [pytest.mark.distributed, pytest.mark.usefixtures("ours_only")]
Fault = Callable[[Node], contextlib.AbstractContextManager[None]]
JOBS = 20  # this many more jobs count as progress


def stop(role: str, node: Node) -> contextlib.AbstractContextManager[None]:
    return processes.stopped(node.pids_of(role)[0])


@contextlib.contextmanager
def kill(role: str, node: Node) -> Iterator[None]:
    node.crash_child(node.pids_of(role)[0])
    yield


@contextlib.contextmanager
def kill_router(node: Node) -> Iterator[None]:
    node.crash()
    yield
    node.start(wait=False)


@contextlib.contextmanager
def corrupt_aof_and_kill_shard(node: Node) -> Iterator[None]:
    with min(node.data.rglob("*.incr.aof")).open("r+b") as file:
        file.write(b"garbage")
    with kill("shard", node):
        yield


@contextlib.contextmanager
def fill_disk_and_kill_shard(node: Node) -> Iterator[None]:
    with node.full_disk():
        node.await_fields("persistence", aof_last_write_status="err")
        with kill("shard", node):
            yield


CASES: dict[str, tuple[Fault, str, bool]] = {  # the fault, appendonly, whether it must fail over
    "stopped shard": (partial(stop, "shard"), "no", True),
    "stopped router": (partial(stop, "router"), "no", True),
    "corrupt AOF": (corrupt_aof_and_kill_shard, "yes", True),
    "full disk": (fill_disk_and_kill_shard, "yes", True),
    "killed router": (kill_router, "yes", True),
    "killed shard without AOF": (partial(kill, "shard"), "no", True),
    "killed shard": (partial(kill, "shard"), "yes", False),
    "killed worker": (partial(kill, "worker"), "no", False),
    "killed replicator": (partial(kill, "replicator"), "no", False),
}


class Deployment(Fleet):
    def serve(self, name: str, **settings: str) -> Node:
        node = Node(name, {"shards": 3, "io-workers": 2, "repl-diskless-sync-delay": 0} | settings)
        # Use the same config file as `make serve`.
        shutil.copy(ROOT / "configs/shardis.conf", node.directory)
        self.callback(node.kill)
        self.callback(lambda: print(f"--- {name}, port {node.port}\n{node.log(60)}"))
        node.boot()
        return node

    def monitor(self, primary: Node) -> None:
        for _ in range(3):
            sentinel = self.add(
                "ours",
                f"sentinel monitor main 127.0.0.1 {primary.port} 2",
                "sentinel down-after-milliseconds main 5000",
                "sentinel failover-timeout main 10000",
            )
            self.callback(lambda one=sentinel: print(f"--- sentinel\n{one.log(25)}"))
        self.ready()
        for one in self.processes:
            self.until(lambda s=one: (s.healthy("replicas"), s.healthy("sentinels")) == (1, 2))

    def run_queue(self, modules: Path, log: Path) -> subprocess.Popen[bytes]:
        program = subprocess.Popen(
            ["node", SOURCE / "confirmed.cjs", *(str(one.port) for one in self.processes)],
            env={**os.environ, "NODE_PATH": str(modules)},
            stdin=subprocess.PIPE,
            stdout=self.enter_context(log.open("wb")),
            stderr=subprocess.STDOUT,
        )
        self.enter_context(program)
        self.callback(program.kill)
        self.callback(lambda: print(f"--- queue\n{log.read_text()[-3000:]}"))
        return program


def await_jobs(log: Path, event: str) -> None:
    def count() -> int:
        return sum(line.startswith(event) for line in log.read_text().splitlines())

    wanted = count() + JOBS
    until(f"more jobs are {event}", lambda: count() >= wanted, PATIENCE_SECONDS)


@pytest.mark.parametrize("case", CASES)
def test_no_confirmed_job_is_lost(case: str, packages: Path, tmp_path: Path) -> None:  # noqa: F811
    fault, aof, fails_over = CASES[case]
    log = tmp_path / "queue.log"
    with Deployment() as fleet:
        primary = fleet.serve("primary", appendonly=aof)
        replica = fleet.serve("replica", appendonly=aof, replicaof=f"127.0.0.1 {primary.port}")
        replica.await_fields("replication", master_link_status="up")
        fleet.monitor(primary)
        program = fleet.run_queue(packages, log)
        await_jobs(log, "confirmed")

        began = time.monotonic()
        with fault(primary):
            if fails_over:
                fleet.until(lambda: {s.primary_port() for s in fleet.processes} == {replica.port})
            await_jobs(log, "completed")
            print(f"jobs flow again after {time.monotonic() - began:.1f} s")
        await_jobs(log, "confirmed")  # so there is a working replica again

        program.communicate(timeout=PATIENCE_SECONDS)
        assert program.returncode == 0
