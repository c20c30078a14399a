"""Clusters of shardis and Redis nodes on loopback."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.sentinel.fleet import PATIENCE_SECONDS, Fleet, Process
from tests.support.servers import oracle_binary

NEVER_FAILS = ("cluster-node-timeout 600000", "cluster-ping-interval 100")
HALVES = ("0 8191", "8192 16383")
THIRDS = ("0 5460", "5461 10922", "10923 16383")


class Nodes(Fleet):
    def node(self, kind: str, *lines: str, password: str = "") -> Process:
        own = ["cluster-member server"] if kind == "shardis" else []
        return self.add(kind, "cluster-enabled yes", *own, *NEVER_FAILS, *lines, password=password)

    def join(self, nodes: Sequence[Process], ranges: Sequence[str]) -> None:
        """Make the nodes meet, and give `nodes[i]` the slots `ranges[i]`. Extra nodes get none."""
        self.ready()
        for epoch, node in enumerate(nodes, 1):
            self.insist(node, f"CLUSTER SET-CONFIG-EPOCH {epoch}")
        for node, slots in zip(nodes, ranges, strict=False):
            assert node.ask(f"CLUSTER ADDSLOTSRANGE {slots}") == "OK"
        for node in nodes[1:]:
            assert node.ask(f"CLUSTER MEET {nodes[0].host} {nodes[0].port}") == "OK"

    def settle(self, nodes: Sequence[Process]) -> None:
        """Wait until the nodes are up, know each other, and agree on roles and slots."""

        def view(node: Process) -> frozenset[tuple[str, ...]]:
            rows = (line.split() for line in node.ask("CLUSTER NODES").splitlines())
            return frozenset((row[0], row[3], *row[8:]) for row in rows)

        self.until(lambda: all("cluster_state:ok" in one.ask("CLUSTER INFO") for one in nodes))
        self.until(lambda: len(set(map(view, nodes))) == 1)

    def insist(self, node: Process, line: str) -> None:
        self.until(lambda: node.ask(line) == "OK")

    def replicate(self, replica: Process, primary: Process) -> None:
        self.insist(replica, f"CLUSTER REPLICATE {id_of(primary)}")
        self.until(lambda: "master_link_status:up" in replica.ask("INFO replication"))


def id_of(node: Process) -> str:
    return str(node.ask("CLUSTER MYID"))


def address(node: Process) -> str:
    return f"{node.host}:{node.port}"


def manage(line: str) -> str:
    """Run a `redis-cli --cluster` command, which must succeed, and return its output."""
    cli = Path(oracle_binary()).with_name("redis-cli")
    done = subprocess.run(
        [cli, "--cluster", *line.split(), "--cluster-yes"],
        input="yes\n",
        capture_output=True,
        text=True,
        timeout=5 * PATIENCE_SECONDS,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
    return done.stdout
