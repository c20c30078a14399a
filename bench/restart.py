"""Measures a restart from an AOF full of cross-shard MSETs, compared with Redis.

    python -m bench.restart [--writes N] [--rounds N] [--written-by OTHER_CHECKOUT]

It also measures how much memory replaying the AOF takes. The data itself takes almost none, because
the MSETs keep overwriting the same 2,000 keys.

The exit status is 1 if the restart takes over 1.5 times as long as Redis's, or if the replay adds
over 64 MB to any process.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from pathlib import Path
from typing import Final, NamedTuple

from bench.macro import load, process, snapshots
from bench.macro.cases import encode
from bench.macro.persistence import ask
from bench.macro.servers import ROOT, Server, ServerFailed, start_redis, start_shardis

OPTIONS: Final = ("--appendonly", "yes", "--auto-aof-rewrite-percentage", "0")
PIPELINE: Final = 1000
EXTRA_MB_MAX: Final = 64
TIME_RATIO_MAX: Final = 1.5


class Restart(NamedTuple):
    seconds: float
    cpu_seconds: float
    busiest_seconds: float  # the most CPU time of one process
    peak_mb: list[float]  # by process, in the order of their start


def restart(server: Server) -> Restart:
    seconds = snapshots.restart(server)
    pids = sorted(process.tree(server.roots[0]))
    total = process.cpu_seconds(server.roots)
    children = [process.cpu_seconds([pid]) for pid in pids if pid != server.roots[0]]
    busiest = max([total - sum(children), *children])
    return Restart(seconds, total, busiest, [peak_mb(pid) for pid in pids])


def peak_mb(pid: int) -> float:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


def measure(name: str, server: Server, writes: int, rounds: int) -> tuple[float, float]:
    """Send `writes` MSETs, restart the server `rounds` times, and print the results.

    Return (median restart seconds, extra MB). The extra MB are the most that loading the AOF added
    to any process's peak memory.
    """
    calls = ([b"MSET", b"{a}%d" % n, b"1", b"{b}%d" % n, b"1"] for n in range(PIPELINE))
    chunk = b"".join(map(encode, calls)), PIPELINE
    restarts = []
    try:
        empty = restart(server)
        load.pipeline(server, [chunk] * (writes // PIPELINE))
        sizes = {path: path.stat().st_size for path in server.directory.rglob("*.incr.aof")}
        server.tree = ROOT
        for _ in range(rounds):
            for path, size in sizes.items():  # drop what the previous start appended to the AOF
                with path.open("r+b") as file:
                    file.truncate(size)
            restarts.append(restart(server))
            if ask(server, "DBSIZE") != b":%d\r\n" % (2 * PIPELINE):
                raise ServerFailed("keys are missing after the restart")
    finally:
        server.stop()
    seconds = statistics.median(one.seconds for one in restarts)
    cpu_seconds = statistics.median(one.cpu_seconds for one in restarts)
    busiest = statistics.median(one.busiest_seconds for one in restarts)
    pairs = (pair for one in restarts for pair in zip(one.peak_mb, empty.peak_mb, strict=False))
    extra = max(full - idle for full, idle in pairs)
    sys.stdout.write(
        f"{name:<8}{sum(sizes.values()) / 1e6:>6.0f} MB of AOF{seconds:>7.2f} s"
        f"{cpu_seconds:>7.2f} CPU s ({empty.cpu_seconds:.2f} empty, {busiest:.2f} in one process)"
        f"{extra:>5.0f} MB above empty\n"
    )
    return seconds, extra


def main() -> int:
    parser = argparse.ArgumentParser(description="Measure a restart from a large AOF.")
    parser.add_argument("--writes", type=int, default=4_000_000, help="MSETs in the AOF")
    parser.add_argument("--rounds", type=int, default=3, help="restarts of each server")
    parser.add_argument("--written-by", type=Path, default=ROOT, help="checkout that writes it")
    options = parser.parse_args()
    theirs, _ = measure("Redis", start_redis(options=OPTIONS), options.writes, options.rounds)
    server = start_shardis(1, 2, *OPTIONS, "--auto-unite", "no", tree=options.written_by)
    ours, extra = measure("shardis", server, options.writes, options.rounds)
    sys.stdout.write(f"shardis takes {ours / theirs:.2f} times Redis's time\n")
    return int(extra > EXTRA_MB_MAX or ours > TIME_RATIO_MAX * theirs)


if __name__ == "__main__":
    sys.exit(main())
