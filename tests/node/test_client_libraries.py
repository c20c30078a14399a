"""Unmodified ioredis and redis-py-cluster keep working after kill -9 of a primary."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.integration.test_programs_bullmq import packages  # noqa: F401 - includes ioredis
from tests.integration.test_programs_redis_py_cluster import install
from tests.node.clusters import THIRDS, Nodes
from tests.sentinel.fleet import Process
from tests.support.servers import ROOT

pytestmark = pytest.mark.distributed
PROGRAMS = ROOT / "tests/integration/programs"


@pytest.fixture
def ioredis(packages: Path) -> list[object]:  # noqa: F811
    return ["env", f"NODE_PATH={packages}", "node", PROGRAMS / "failover.cjs"]


def crash_under(
    fleet: Nodes, primary: Process, replica: Process, commands: Sequence[Sequence[object]]
) -> None:
    programs = []
    for command in commands:
        words = ["timeout", "300", *map(str, command)]
        program = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        programs.append(fleet.enter_context(program))
        fleet.callback(program.terminate)

    def run_round(line: bytes) -> None:
        for program in programs:
            assert program.stdin is not None
            program.stdin.write(line)
        for program in programs:
            assert program.stdout is not None
            assert program.stdout.readline() == line

    run_round(b"before\n")
    fleet.until(lambda: primary.ask("DBSIZE") == replica.ask("DBSIZE") != "0")
    primary.crash()
    run_round(b"after\n")
    assert replica.ask("ROLE")[0] == "master"


def test_cluster_clients(ioredis: list[object], tmp_path: Path) -> None:
    python = install(tmp_path)
    with Nodes() as fleet:
        nodes = [fleet.node(kind) for kind in ("shardis", "shardis", "redis", "shardis")]
        fleet.join(nodes, THIRDS)
        fleet.replicate(nodes[3], nodes[0])
        fleet.settle(nodes)
        for node in nodes:
            assert node.ask("CONFIG SET cluster-node-timeout 5000") == "OK"
        commands = [
            [*ioredis, "cluster", nodes[1].port],
            [python, PROGRAMS / "redis_py_cluster_failover.py", nodes[1].port],
        ]
        crash_under(fleet, nodes[0], nodes[3], commands)


def test_ioredis_with_sentinel(ioredis: list[object]) -> None:
    with Nodes() as fleet:
        primary = fleet.add("shardis")
        replica = fleet.add("shardis", f"replicaof 127.0.0.1 {primary.port}")
        fleet.ready()
        sentinel = fleet.add(
            "ours",
            f"sentinel monitor main 127.0.0.1 {primary.port} 1",
            "sentinel down-after-milliseconds main 5000",
        )
        fleet.ready()
        fleet.until(lambda: sentinel.healthy("replicas"))
        crash_under(fleet, primary, replica, [[*ioredis, "sentinel", sentinel.port]])
