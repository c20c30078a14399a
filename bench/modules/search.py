"""Selective tag and numeric queries, on an index and on one ten times as large.

    python -m bench.modules.search [--documents 10000]

One client sends one query at a time. Each query matches ten hashes and returns them whole.
"""

from __future__ import annotations

import argparse
import random
import statistics
import time
from collections.abc import Callable
from typing import Any

import redis

from bench.macro.servers import start_shardis

MATCHES = 10
BATCH = 5000
SCHEMA = "SCHEMA group TAG kind TAG serial NUMERIC price NUMERIC"
QUERIES: dict[str, Callable[[int], str]] = {
    "tag": lambda first: f"@group:{{g{first // MATCHES}}}",
    "numeric range": lambda first: f"@serial:[{first} ({first + MATCHES}]",
    "tag and a wide range": lambda first: f"@price:[0 +inf] @group:{{g{first // MATCHES}}}",
    "range and a common tag": lambda first: f"@kind:{{item}} @serial:[{first} ({first + MATCHES}]",
}


def load(client: Any, serials: range) -> None:
    for start in range(0, len(serials), BATCH):
        pipeline = client.pipeline(transaction=False)
        for serial in serials[start : start + BATCH]:
            fields = {"group": f"g{serial // MATCHES}", "kind": "item", "serial": serial}
            pipeline.hset(f"item:{serial}", mapping=fields | {"price": serial * 7919 % 1000})
        pipeline.execute()


def median_ms(client: Any, query: Callable[[int], str], documents: int, repeats: int) -> float:
    rng, times = random.Random(0), []
    for _ in range(repeats):
        text = query(rng.randrange(documents // MATCHES) * MATCHES)
        started = time.perf_counter()
        reply = client.execute_command("FT.SEARCH", "items", text)
        times.append(time.perf_counter() - started)
        assert reply[0] == MATCHES, reply
    return statistics.median(times) * 1000


def measure(client: Any, documents: int, repeats: int) -> None:
    client.execute_command("FT.CREATE", "items", *SCHEMA.split())
    sizes = documents, documents * 10
    results = []
    for loaded, size in zip((0, documents), sizes, strict=True):
        load(client, range(loaded, size))
        results.append([median_ms(client, query, size, repeats) for query in QUERIES.values()])
    print(f"{'documents':24}{sizes[0]:>11,}{sizes[1]:>11,}   ratio")
    for name, small, large in zip(QUERIES, *results, strict=True):
        print(f"{name:24}{small:8.3f} ms{large:8.3f} ms{large / small:8.2f}")
    info = client.execute_command("FT.INFO", "items")
    megabytes = float(info[info.index(b"total_index_memory_sz_mb") + 1])
    print(f"estimated index memory  {megabytes * 2**20 / sizes[1]:.0f} bytes per document")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--documents", type=int, default=100_000, help="in the smaller index")
    parser.add_argument("--queries", type=int, default=500)
    parser.add_argument("--shards", type=int, default=2)
    options = parser.parse_args()
    server = start_shardis(1, options.shards)
    try:
        with redis.Redis(port=server.port, protocol=2, socket_timeout=None) as client:
            measure(client, options.documents, options.queries)
    finally:
        server.stop()


if __name__ == "__main__":
    main()
