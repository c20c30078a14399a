"""Benchmarks of the cluster bus. Each prints a Markdown table."""

from __future__ import annotations

import argparse
import gc
import statistics

from bench.cluster import failover, scale


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.cluster", description=__doc__)
    benchmarks = parser.add_subparsers(dest="benchmark", required=True)
    simulated = benchmarks.add_parser("scale", help=scale.__doc__)
    simulated.add_argument("nodes", type=int, nargs="*", default=[10, 100, 1000])
    simulated.add_argument("--node-timeout", type=int, default=15000, help="milliseconds")
    simulated.add_argument("--seed", type=int, default=0)
    real = benchmarks.add_parser("failover", help=failover.__doc__)
    real.add_argument("--node-timeout", type=int, default=2000, help="milliseconds")
    real.add_argument("--runs", type=int, default=7)
    real.add_argument("--port", type=int, default=22750, help="the first of six ports")
    options = parser.parse_args()
    if options.benchmark == "scale":
        gc.disable()  # a full collection would scan millions of live objects
        print(scale.HEADING)
        for nodes in options.nodes:
            print(scale.measure(nodes, options.node_timeout, options.seed), flush=True)
        return
    print("| Server | Median, s | Min, s | Max, s |\n| --- | ---: | ---: | ---: |")
    for name, program in failover.programs().items():
        runs = range(options.runs)
        times = [failover.measure(program, options.port, options.node_timeout) for _ in runs]
        print(f"| {name} | {statistics.median(times):.2f} | {min(times):.2f} | {max(times):.2f} |")


if __name__ == "__main__":
    main()
