"""Convergence time and bus traffic of simulated clusters. Half of the nodes are replicas."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from typing import Final

from bench.cluster.world import ADDRESS, World

CREATED_NODES_MAX: Final = 200
"""The largest cluster whose creation is simulated. Larger ones start connected, to save time."""
HEADING: Final = (
    "| Nodes | Creation, s | Idle packets/s per node | Idle kB/s per node | Failover, s "
    "| Join, s |\n| ---: | ---: | ---: | ---: | ---: | ---: |"
)


def table(sizes: list[int], node_timeout_ms: int, seed: int) -> Iterator[str]:
    gc.disable()  # a full collection would scan millions of live objects
    yield HEADING
    for nodes in sizes:
        yield measure(nodes, node_timeout_ms, seed)


def measure(nodes: int, node_timeout_ms: int, seed: int) -> str:
    """Simulate a cluster of `nodes` nodes, and return the results as a Markdown table row.

    The row shows the idle bus traffic per node. It also shows how long the nodes take to agree
    after the cluster is created, after a primary crashes, and after a new node joins.
    """
    world, pairs = World(seed, node_timeout_ms), nodes // 2
    began, creation = world.now, "-"
    if nodes <= CREATED_NODES_MAX:
        world.create(pairs, pairs)
        creation = f"{(world.now - began) / 1000:.1f}"
    else:
        world.prewire(pairs)
    world.run(node_timeout_ms // 2)
    world.sent_bytes = 0
    for member in world.members:
        member.state.stats.sent.clear()
    world.run(node_timeout_ms)
    node_seconds = len(world.members) * node_timeout_ms / 1000
    packets = sum(member.state.stats.sent.total() for member in world.members) / node_seconds
    kilobytes = world.sent_bytes / 1000 / node_seconds
    world.members[0].crash()
    failover = world.until(world.has_converged) / 1000
    world.add().command("MEET", world.members[1].ip, ADDRESS.port)
    join = world.until(world.has_converged) / 1000
    figures = " | ".join(f"{figure:.1f}" for figure in (packets, kilobytes, failover, join))
    return f"| {2 * pairs:,} | {creation} | {figures} |"
