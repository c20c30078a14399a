"""CPU time per CLUSTER SETSLOT, in the sequence that `redis-cli --cluster reshard` sends."""

from __future__ import annotations

import contextlib
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from bench.cluster import nodes
from bench.macro import process
from bench.macro.servers import ROOT, Server, ServerFailed, free_port
from scripts import oracles

SHARDIS: Final = (sys.executable, "-m", "router.main", "--cluster-member", "server")
REFERENCES: Final = {"Redis 8.8": "redis8", "Redis 7.2": "redis72"}
NODE_TIMEOUT_MS: Final = 15000
SLOTS_MAX: Final = 5461
"""The number of slots that the first primary owns, and so can migrate."""
CALLS_PER_SLOT: Final = 2 + nodes.PRIMARIES


class Resharding:
    """A running cluster of three primaries with default settings, for timing CLUSTER SETSLOT.

    `move` migrates empty slots from the first primary to the second.
    """

    def __init__(self, stack: contextlib.ExitStack, program: Sequence[str], tree: Path) -> None:
        self.servers: list[Server] = []
        for _ in range(nodes.PRIMARIES):
            port = free_port()
            server = Server(port, [port], Path(tempfile.mkdtemp(prefix="bench-")), tree=tree)
            stack.callback(server.stop)
            nodes.launch(server, [*program, "--cluster-port", str(free_port())], NODE_TIMEOUT_MS)
            nodes.wait(server, "INFO server", b"process_id:%d\r" % server.roots[0])
            self.servers.append(server)
        addresses = [f"127.0.0.1:{server.port}" for server in self.servers]
        create = [str(oracles.tool("redis-cli")), "--cluster", "create", *addresses]
        subprocess.run([*create, "--cluster-yes"], check=True, capture_output=True)
        for server in self.servers:
            nodes.wait(server, "CLUSTER INFO", b"cluster_state:ok")
        self._ids = [nodes.ask(server, "CLUSTER MYID").split()[1] for server in self.servers]
        self._connections = [
            stack.enter_context(socket.create_connection(("127.0.0.1", server.port)))
            for server in self.servers
        ]
        self._slots = iter(range(SLOTS_MAX))

    def move(self, count: int) -> None:
        source, target, *others = self._connections
        source_id, target_id, *_ = self._ids
        for _ in range(count):
            slot = next(self._slots)
            _set_slot(target, slot, b"IMPORTING", source_id)
            _set_slot(source, slot, b"MIGRATING", target_id)
            for connection in (target, source, *others):
                _set_slot(connection, slot, b"NODE", target_id)

    def cost(self, count: int) -> tuple[dict[str, float], float]:
        """Migrate `count` slots, and return the CPU and wall-clock seconds per SETSLOT call.

        The CPU seconds are keyed by process name, and exclude what the processes use when idle.
        """
        pids = [pid for server in self.servers for pid in process.tree(server.roots[0])]
        busy, seconds = _cpu_during(pids, partial(self.move, count))
        idle, idle_seconds = _cpu_during(pids, partial(time.sleep, seconds))
        calls = count * CALLS_PER_SLOT
        cpu = {name: (busy[name] - idle[name] * seconds / idle_seconds) / calls for name in busy}
        return cpu, seconds / calls


def _set_slot(connection: socket.socket, slot: int, action: bytes, node: bytes) -> None:
    connection.sendall(b"CLUSTER SETSLOT %d %b %b\r\n" % (slot, action, node))
    if (reply := connection.recv(1024)) != b"+OK\r\n":
        raise ServerFailed(f"SETSLOT {slot} {action.decode()} replied {reply!r}")


def _cpu_during(pids: list[int], work: Callable[[], None]) -> tuple[dict[str, float], float]:
    before, began = list(map(process.own_cpu_seconds, pids)), time.monotonic()
    work()
    after, seconds = list(map(process.own_cpu_seconds, pids)), time.monotonic() - began
    used: dict[str, float] = defaultdict(float)
    for pid, old, new in zip(pids, before, after, strict=True):
        used[process.name(pid).rstrip("-0123456789")] += new - old
    return used, seconds


def table(rounds: int, slots: int, trees: Sequence[Path]) -> Iterator[str]:
    """Benchmark CLUSTER SETSLOT on shardis and Redis, and yield a Markdown table's lines.

    In each round, the servers' clusters take turns to migrate `slots` slots. The CPU ratio is the
    median of the per-round ratios. `trees` lists other built checkouts of shardis to include in the
    comparison.
    """
    if (rounds + 1) * slots >= SLOTS_MAX:
        raise ValueError(f"the rounds and the warm-up must move fewer than {SLOTS_MAX} slots")
    with contextlib.ExitStack() as stack:
        clusters = {
            name: Resharding(stack, [str(program)], ROOT)
            for name, release in REFERENCES.items()
            if (program := oracles.find(release))
        }
        clusters["shardis"] = Resharding(stack, SHARDIS, ROOT)
        clusters |= {f"shardis@{tree.name}": Resharding(stack, SHARDIS, tree) for tree in trees}
        for cluster in clusters.values():
            cluster.move(slots)
        results = [{name: one.cost(slots) for name, one in clusters.items()} for _ in range(rounds)]
    reference = next(iter(clusters))
    yield f"| Server | CPU, ms | CPU / {reference} | Latency, ms | CPU by process, ms |"
    yield "| --- | ---: | ---: | ---: | --- |"
    totals = {name: [sum(one[name][0].values()) for one in results] for name in clusters}
    median = statistics.median
    for name, cpu in totals.items():
        ratio = median(ours / theirs for ours, theirs in zip(cpu, totals[reference], strict=True))
        latency = median(one[name][1] for one in results)
        shares = ", ".join(
            f"{role} {median(one[name][0][role] for one in results) * 1000:.2f}"
            for role in sorted(results[0][name][0])
        )
        figures = f"{median(cpu) * 1000:.2f} | {ratio:.1f} | {latency * 1000:.2f}"
        yield f"| {name} | {figures} | {shares} |"
