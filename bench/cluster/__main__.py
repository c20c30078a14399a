"""Benchmarks of the cluster bus. Each prints a Markdown table."""

from __future__ import annotations

import argparse
from pathlib import Path

from bench.cluster import failover, scale, setslot, stability, throughput


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.cluster", description=__doc__)
    benchmarks = parser.add_subparsers(dest="benchmark", required=True)
    simulated = benchmarks.add_parser("scale", help=scale.__doc__)
    simulated.add_argument("nodes", type=int, nargs="*", default=[10, 100, 1000])
    simulated.add_argument("--node-timeout", type=int, default=15000, help="milliseconds")
    simulated.add_argument("--seed", type=int, default=0)
    real = benchmarks.add_parser("failover", help=failover.__doc__)
    real.add_argument("--node-timeout", type=int, default=2000, help="milliseconds")
    real.add_argument("--runs", type=int, default=5)
    real.add_argument("--port", type=int, default=22750, help="the first of twelve ports")
    speed = benchmarks.add_parser("throughput", help=throughput.__doc__)
    speed.add_argument("--workers", type=int, default=0, help="0: the server's default")
    speed.add_argument("--shards", type=int, default=0, help="0: the server's default")
    speed.add_argument("--rounds", type=int, default=20)
    speed.add_argument("--seconds", type=float, default=0.2, help="per server and round")
    loaded = benchmarks.add_parser("stability", help=stability.__doc__)
    loaded.add_argument("--node-timeout", type=int, default=5000, help="milliseconds")
    loaded.add_argument("--seconds", type=float, default=600)
    loaded.add_argument("--port", type=int, default=22770, help="the first of six ports")
    moves = benchmarks.add_parser("setslot", help=setslot.__doc__)
    moves.add_argument("--rounds", type=int, default=9)
    moves.add_argument("--slots", type=int, default=100, help="per cluster and round")
    moves.add_argument("--tree", type=Path, action="append", default=[], help="another built tree")
    options = parser.parse_args()
    if options.benchmark == "scale":
        rows = scale.table(options.nodes, options.node_timeout, options.seed)
    elif options.benchmark == "failover":
        rows = failover.table(options.port, options.node_timeout, options.runs)
    elif options.benchmark == "throughput":
        rows = throughput.table(options.workers, options.shards, options.rounds, options.seconds)
    elif options.benchmark == "setslot":
        rows = setslot.table(options.rounds, options.slots, options.tree)
    else:
        rows = stability.table(options.port, options.node_timeout, options.seconds)
    for row in rows:
        print(row, flush=True)


if __name__ == "__main__":
    main()
