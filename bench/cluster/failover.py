"""Time from kill -9 of a primary to its replica's first write, in a six-node cluster."""

from __future__ import annotations

import os
import signal
import statistics
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from bench.cluster import nodes
from scripts import oracles


def table(first_port: int, node_timeout_ms: int, runs: int) -> Iterator[str]:
    """Measure failover times on shardis and Redis, and yield the lines of a Markdown table.

    The two are measured concurrently, so that both see the same machine load.
    """
    redis = oracles.find()
    if redis is None:
        raise SystemExit(oracles.advice())
    with ThreadPoolExecutor() as pool:
        theirs = pool.submit(measure, [str(redis)], first_port, node_timeout_ms, runs)
        ours = pool.submit(measure, nodes.SHARDIS, first_port + nodes.NODES, node_timeout_ms, runs)
    yield "| Server | Median, s | Min, s | Max, s | Ratio |\n| --- | ---: | ---: | ---: | ---: |"
    for name, times in (("Redis 7.2", theirs.result()), ("shardis", ours.result())):
        median = statistics.median(times)
        ratio = median / statistics.median(theirs.result())
        yield f"| {name} | {median:.2f} | {min(times):.2f} | {max(times):.2f} | {ratio:.2f} |"


def measure(
    program: Sequence[str], first_port: int, node_timeout_ms: int, runs: int
) -> list[float]:
    """Return the duration of each of `runs` failovers, in seconds.

    `program` is the command that starts a node. The primaries are killed in turn, and rejoin as
    replicas.
    """
    times = []
    with nodes.cluster(program, first_port, node_timeout_ms) as pairs:
        for _ in range(runs):
            primary, replica = pairs.pop(0)
            nodes.wait(replica, "ROLE", b"\nconnected")
            time.sleep(node_timeout_ms / 1000)  # until every node has pinged every other
            nodes.wait(primary, "CLUSTER INFO", b"cluster_state:ok")
            key = next(nodes.own_keys(primary))
            began = time.monotonic()
            os.killpg(primary.roots[0], signal.SIGKILL)
            nodes.wait(replica, f"SET {key} 1", b"+OK")
            times.append(time.monotonic() - began)
            primary.children.pop().wait()
            nodes.launch(primary, program, node_timeout_ms)
            pairs.append((replica, primary))
    return times
