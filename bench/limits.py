"""Checks that latencies and CPU times stay within LIMITS. Run `make limits` on an idle machine.

The tests marked `timed` record timings, but do not fail if they are slow. This program runs those
tests one at a time, and compares the worst value of each timing with its limit.

Arguments are passed on to pytest, as in `make limits ARGS="-k startup"`.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

LIMITS: Final = {
    "start to first PONG, s": 3.0,
    "idle CPU, cores": 0.01,
    "error after a shard crash, s": 1.0,
    "process restart, s": 2.0,
    "other shards during a fault, max s": 0.5,
    "admin commands with a stuck shard, s": 5.0,
    "PING while a shard sleeps, p99 s": 0.005,
    "PUBLISH to 10,000 subscribers, p99 s": 0.02,
    "GET during TLS handshakes, p99 s": 0.1,
    "GET during a large transfer, p95 s": 0.05,
    "GET during a large transfer, max s": 0.5,
    "GET during a cross-shard move, max ms": 500.0,
    "GET beside a huge value, max s": 0.1,
    "commands beside a slow reader, max s": 1.0,
    "cross-shard command, large/small key": 5.0,
    "GETBIT on a restored bitmap, compressed/plain": 3.0,
    "lock release, long/short queue": 8.0,
    "O(1) and O(log n) commands over 1 ms": 0.0,
    "command with a huge count, CPU s": 5.0,
    "RESTORE of a corrupt payload, CPU s": 2.0,
    "pathological glob pattern, CPU s": 2.0,
    "fragmented request, CPU s": 20.0,
    "checking 100,000 transactions, CPU s": 15.0,
}


def main(arguments: list[str]) -> int:
    worst: dict[str, float] = {}
    with tempfile.NamedTemporaryFile("r") as timings:
        code = subprocess.call(
            [sys.executable, "-m", "pytest", "-q", "-m", "timed", "--timeout=3600", *arguments],
            cwd=Path(__file__).parents[1],
            env={**os.environ, "SHARDIS_TIMINGS": timings.name, "SHARDIS_EXAMPLES": "soak"},
        )
        for name, value in map(json.loads, timings):
            worst[name] = max(value, worst.get(name, value))
    exceeded = {name for name, value in worst.items() if value > LIMITS[name]}
    for name, value in worst.items():
        verdict = "EXCEEDED" if name in exceeded else "ok"
        print(f"{name:<42} {value:>9.4f}  limit {LIMITS[name]:<6g} {verdict}")
    missing = [] if arguments else [name for name in LIMITS if name not in worst]
    for name in missing:
        print(f"{name:<42} NOT MEASURED")
    return code or int(bool(exceeded or missing))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
