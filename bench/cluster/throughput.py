"""Throughput of a node that owns all slots, against the same server standalone."""

from __future__ import annotations

import contextlib
import statistics
from collections.abc import Iterator
from functools import partial
from typing import Final

from bench.cluster import nodes
from bench.macro.load import CLIENTS
from bench.macro.overview import drive_script
from bench.macro.servers import compiled, free_port, start_shardis
from bench.macro.workloads import SET, WORKLOADS

SINGLE_SLOT: Final = ("cache", "cache-p16", "limiter-lua", "session-multi")
KEYS: Final = 20_000


def table(workers: int, shards: int, rounds: int, seconds: float) -> Iterator[str]:
    """Yield a table that compares a cluster node's throughput with a standalone server's.

    The two run back to back in each round. A workload's ratio is the median of the per-round
    ratios.
    """
    with contextlib.ExitStack() as stack:
        member = ("--cluster-enabled", "yes", "--cluster-member", "server")
        node = start_shardis(workers, shards, *member, "--cluster-port", str(free_port()))
        stack.callback(node.stop)
        standalone = start_shardis(workers, shards)
        stack.callback(standalone.stop)
        drive = partial(drive_script, compiled("scripted_load.c", node.directory))
        nodes.wait(node, "CLUSTER ADDSLOTSRANGE 0 16383", b"+OK")
        nodes.wait(node, "CLUSTER INFO", b"cluster_state:ok")
        for server in (standalone, node):
            while nodes.ask(server, "DBSIZE") != b":%d\r\n" % KEYS:
                drive(server, seconds, KEYS, [SET], CLIENTS, 16)
        yield "| Workload | Standalone, k/s | Node, k/s | Ratio |\n| --- | ---: | ---: | ---: |"
        for workload in (one for one in WORKLOADS if one.name in SINGLE_SLOT):
            alone: list[float] = []
            clustered: list[float] = []
            turns = [(standalone, alone), (node, clustered)]
            for _ in range(rounds):
                for server, rates in turns:
                    operations, elapsed, *_ = drive(
                        server, seconds, KEYS, workload.commands, CLIENTS, workload.depth
                    )
                    rates.append(operations / elapsed / 1000)
                turns.reverse()
            ratio = statistics.median(b / a for a, b in zip(alone, clustered, strict=True))
            medians = " | ".join(f"{statistics.median(rates):.1f}" for rates in (alone, clustered))
            yield f"| {workload.name} | {medians} | {ratio:.2f} |"
