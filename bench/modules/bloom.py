"""Measures pipelined commands on Bloom filters and the other probabilistic data types.

    python -m bench.modules.bloom [--quick] [--only PREFIX] [--redisbloom PATH/redisbloom.so]

shardis uses its default worker and shard counts. Given the RedisBloom module, the same commands
also run on Redis 8 for comparison.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from typing import Final

from bench.macro import load
from bench.macro.cases import encode
from bench.macro.servers import Server
from bench.modules.servers import with_reference

DEPTH: Final = 16
FILTERS: Final = 1000
ITEM: Final = "item:__rand_int__:__rand_int__"
KEYS: Final = {"1,000 filters": "filter:__rand_int__", "one filter": "large"}
# Command prefix -> the command that creates the key, then the commands to measure. The prefix is
# also the key's name.
SKETCHES: Final = {
    "CF": ("RESERVE 10000000", "ADD", "EXISTS"),
    "CMS": ("INITBYDIM 20000 5", "INCRBY 1", "QUERY"),
    "TOPK": ("RESERVE 50 2000 7 0.925", "ADD", "QUERY"),
}
T_DIGEST: Final = ("ADD __rand_int__", "QUANTILE 0.5 0.99", "CDF __rand_int__")


def reserve(server: Server) -> None:
    calls = [[b"FLUSHALL"], [b"BF.RESERVE", b"large", b"0.01", b"10000000"]]
    calls += [[b"BF.RESERVE", b"filter:%012d" % n, b"0.01", b"10000"] for n in range(FILTERS)]
    for prefix, (creation, *_) in SKETCHES.items():
        name, sizes = creation.split(maxsplit=1)
        calls.append(f"{prefix}.{name} {prefix} {sizes}".encode().split())
    calls.append([b"TDIGEST.CREATE", b"TDIGEST"])
    load.pipeline(server, [(b"".join(map(encode, calls)), len(calls))])


def measure(servers: dict[str, Server], prefix_wanted: str, requests: int, rounds: int) -> None:
    rows = {
        f"{command}, {name}": [command, key, ITEM]
        for name, key in KEYS.items()
        for command in ("BF.ADD", "BF.EXISTS")
    }
    for prefix, (_, *calls) in SKETCHES.items():
        for name, *rest in map(str.split, calls):
            rows[f"{prefix}.{name}"] = [f"{prefix}.{name}", prefix, ITEM, *rest]
    for name, *rest in map(str.split, T_DIGEST):
        rows[f"TDIGEST.{name}"] = [f"TDIGEST.{name}", "TDIGEST", *rest]
    rows = {row: words for row, words in rows.items() if row.startswith(prefix_wanted)}
    samples: dict[tuple[str, str], list[load.Sample]] = {}
    for _ in range(rounds):
        for name, server in servers.items():
            reserve(server)
            for row, words in rows.items():
                sample = load.benchmark(server, row, words, [], DEPTH, requests, FILTERS)
                samples.setdefault((row, name), []).append(sample)
    for row in rows:
        rates = [statistics.median(one.rps for one in samples[row, name]) for name in servers]
        costs = [statistics.median(one.cpu_us for one in samples[row, name]) for name in servers]
        cells = "".join(
            f"  {name} {rate / 1e3:>7,.0f} k/s, {cost:.2f} us CPU"
            for name, rate, cost in zip(servers, rates, costs, strict=True)
        )
        ratio = f"  ratio {rates[0] / rates[1]:.2f}" if len(rates) > 1 else ""
        sys.stdout.write(f"{row:<26}{cells}{ratio}\n")


def main() -> None:
    parser = argparse.ArgumentParser(description="Benchmark RedisBloom's commands.")
    parser.add_argument("--quick", action="store_true", help="few requests and one round")
    parser.add_argument("--only", metavar="PREFIX", default="", help="such as TDIGEST")
    parser.add_argument("--redisbloom", metavar="PATH", help="the module to compare with")
    options = parser.parse_args()
    with with_reference("RedisBloom", "redis8", options.redisbloom) as servers:
        measure(servers, options.only, *((50_000, 1) if options.quick else (400_000, 5)))


if __name__ == "__main__":
    main()
