"""KNN queries on FLAT and HNSW indexes, against one NumPy thread's matrix-vector product.

    python -m bench.modules.vectors [--vectors 5000] [--metric L2]

One client sends one query at a time. The vectors lie in Gaussian clusters.
"""

from __future__ import annotations

import argparse
import os
import statistics
import time
from collections.abc import Callable
from typing import Any

os.environ["OPENBLAS_NUM_THREADS"] = "1"

import numpy as np
import redis

from bench.macro.servers import start_shardis

K = 10
CLUSTERS = 100
SPREAD = 0.5
BATCH = 500
SETTLE_SECONDS = 2.0  # FT.INFO does not report the last insertions into a graph


def median_ms(run: Callable[[Any], object], queries: Any) -> float:
    times = []
    for query in queries:
        started = time.perf_counter()
        run(query)
        times.append(time.perf_counter() - started)
    return statistics.median(times) * 1000


def build(client: Any, algorithm: str, dim: int, metric: str) -> float:
    """Create a vector index, and return the seconds that it takes to index the stored keys.

    `algorithm` is FLAT or HNSW, and also serves as the index's name.
    """
    started = time.perf_counter()
    field = f"v VECTOR {algorithm} 6 TYPE FLOAT32 DIM {dim} DISTANCE_METRIC {metric}"
    client.execute_command("FT.CREATE", algorithm, "SCHEMA", *field.split())
    while True:
        info = client.execute_command("FT.INFO", algorithm)
        if not int(info[info.index(b"indexing") + 1]):
            break
        time.sleep(0.2)
    seconds = time.perf_counter() - started
    time.sleep(SETTLE_SECONDS)
    return seconds


def nearest(client: Any, index: str, query: Any, tuning: str = "") -> set[bytes]:
    reply = client.execute_command(
        *("FT.SEARCH", index, f"*=>[KNN {K} @v $q{tuning}]", "NOCONTENT"),
        *("PARAMS", 2, "q", query.tobytes(), "DIALECT", 2),
    )
    return set(reply[1:])


def measure(client: Any, vectors: Any, queries: Any, metric: str) -> None:
    for start in range(0, len(vectors), BATCH):
        pipeline = client.pipeline(transaction=False)
        for number, vector in enumerate(vectors[start : start + BATCH], start):
            pipeline.hset(f"vector:{number}", "v", vector.tobytes())
        pipeline.execute()

    numpy_ms = median_ms(lambda query: vectors @ query, queries)
    print(f"NumPy matrix @ vector   {numpy_ms:8.2f} ms")

    seconds = build(client, "FLAT", vectors.shape[1], metric)
    exact = [nearest(client, "FLAT", query) for query in queries]
    flat_ms = median_ms(lambda query: nearest(client, "FLAT", query), queries)
    print(
        f"FLAT                    {flat_ms:8.2f} ms  {numpy_ms / flat_ms:5.2f} x NumPy's rate"
        f"  built in {seconds:.1f} s"
    )

    seconds = build(client, "HNSW", vectors.shape[1], metric)
    for tuning in "", " EF_RUNTIME 128":

        def search(query: Any, tuning: str = tuning) -> set[bytes]:
            return nearest(client, "HNSW", query, tuning)

        hits = sum(len(search(query) & keys) for query, keys in zip(queries, exact, strict=True))
        hnsw_ms = median_ms(search, queries)
        print(
            f"HNSW{tuning:20}{hnsw_ms:8.2f} ms  {flat_ms / hnsw_ms:5.2f} x FLAT's rate "
            f"  built in {seconds:.1f} s  recall@{K} {hits / K / len(queries):.3f}"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--vectors", type=int, default=100_000)
    parser.add_argument("--dim", type=int, default=768)
    parser.add_argument("--queries", type=int, default=100)
    parser.add_argument("--metric", choices=("COSINE", "L2", "IP"), default="COSINE")
    parser.add_argument("--shards", type=int, default=2)
    options = parser.parse_args()

    rng = np.random.default_rng(0)
    count = options.vectors + options.queries
    points = SPREAD * rng.standard_normal((count, options.dim), np.float32)
    centres = rng.standard_normal((CLUSTERS, options.dim), np.float32)
    points += centres[rng.integers(CLUSTERS, size=count)]

    print(f"{options.vectors} x {options.dim} FLOAT32, {options.metric}, {options.shards} shards")
    server = start_shardis(1, options.shards)
    try:
        with redis.Redis(port=server.port, protocol=2, socket_timeout=None) as client:
            measure(client, points[: options.vectors], points[options.vectors :], options.metric)
    finally:
        server.stop()


if __name__ == "__main__":
    main()
