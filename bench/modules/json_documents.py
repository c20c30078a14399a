"""Measures JSON throughput, the cost of changing one path, and the memory per document.

    python -m bench.modules.json_documents [--quick] [--valkey-json PATH/libjson.so]

shardis uses its default worker and shard counts. Given the valkey-json module, throughput and
memory are also measured on Valkey 9 for comparison.
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
from collections.abc import Sequence
from typing import Any, Final

from bench.macro import load, process
from bench.macro.cases import encode
from bench.macro.servers import Server
from bench.modules.servers import with_reference

KEY: Final = "doc:__rand_int__"
HOT_KEYS: Final = 10_000
DEPTHS: Final = (1, 16)
DOCUMENT: Final = {
    "id": 12345,
    "name": "Alice Example",
    "email": "alice@example.com",
    "active": True,
    "score": 87.25,
    "tags": ["a", "beta", "gamma", "delta"],
    "address": {
        "street": "1 Main Street",
        "city": "Springfield",
        "zip": "12345",
        "geo": {"lat": 40.7128, "lon": -74.006},
    },
    "orders": [
        {
            "id": n,
            "sku": f"SKU-{n:05}",
            "qty": n % 5,
            "price": n + 9.75,
            "note": "leave at the door",
        }
        for n in range(10)
    ],
}
SCRIPT: Final = "return redis.call('JSON.SET', KEYS[1], ARGV[1], ARGV[2])"


def text_of(value: Any) -> str:
    return json.dumps(value, separators=(",", ":"))


ROWS: Final = {
    "JSON.SET, 1 KB": ["JSON.SET", KEY, "$", text_of(DOCUMENT)],
    "JSON.GET, 1 KB": ["JSON.GET", KEY, "$"],
    "JSON.SET, one path": ["JSON.SET", KEY, "$.address.city", '"Shelbyville"'],
    "JSON.GET, one path": ["JSON.GET", KEY, "$.address.city"],
}


def store(server: Server, keys: Sequence[str], text: str) -> None:
    calls = [encode([b"JSON.SET", key.encode(), b"$", text.encode()]) for key in keys]
    batches = (calls[at : at + 500] for at in range(0, len(calls), 500))
    load.pipeline(server, ((b"".join(batch), len(batch)) for batch in batches))


def report(row: str, values: dict[str, float], unit: str, note: str = "") -> None:
    first, *others = values.values()
    cells = "".join(f"  {name} {value:>9,.1f} {unit}" for name, value in values.items())
    ratio = f"  ratio {first / others[0]:.2f}" if others else ""
    sys.stdout.write(f"{row:<36}{cells}{ratio}{note}\n")


def memory(servers: dict[str, Server], count: int) -> None:
    keys = [f"doc:{n:012}" for n in range(count)]
    used, resident = {}, {}
    for name, server in servers.items():
        store(server, [f"warm:{n}" for n in range(100)], "1")
        before = server.used_memory(), process.pss_bytes(server.roots)
        store(server, keys, text_of(DOCUMENT))
        used[name] = (server.used_memory() - before[0]) / count
        resident[name] = (process.pss_bytes(server.roots) - before[1]) / count
    report(f"used_memory per document of {count:,}", used, "B")
    if count > HOT_KEYS:  # a small dataset would partly fit in already resident pages
        report("resident memory per document", resident, "B")


def throughput(servers: dict[str, Server], requests: int, rounds: int) -> None:
    for row, words in ROWS.items():
        for depth in DEPTHS:
            samples: dict[str, list[load.Sample]] = {name: [] for name in servers}
            for _ in range(rounds):
                for name, server in servers.items():
                    count = requests * (1 if depth == 1 else 4)
                    samples[name].append(
                        load.benchmark(server, row, words, [], depth, count, HOT_KEYS)
                    )
            rates = {n: statistics.median(s.rps for s in some) / 1e3 for n, some in samples.items()}
            cpu = " / ".join(f"{min(s.cpu_us for s in some):.1f}" for some in samples.values())
            report(f"{row}, pipeline {depth}", rates, "k/s", f"  CPU {cpu} us")


def one_path(server: Server, requests: int) -> None:
    """Report the CPU time to change one path in a 1 MB document, and in a similar 1 KB one."""
    for row, path in (("member", "$.members.m7"), ("element", "$.elements[7]")):
        for way, head in (("", ["JSON.SET"]), (" in a script", ["EVAL", SCRIPT, "1"])):
            costs = {}
            for size, count in (("1 MB", 45_000), ("1 KB", 65)):
                members = {f"m{n}": n * 7 for n in range(count)}
                store(server, ["one"], text_of({"members": members, "elements": [*range(count)]}))
                words = [*head, "one", path, '"v__rand_int__"']
                costs[size] = load.benchmark(server, row, words, [], 16, requests, HOT_KEYS).cpu_us
            report(f"changing one {row}{way}", costs, "us")


def main() -> None:
    parser = argparse.ArgumentParser(description="Benchmark the JSON commands.")
    parser.add_argument("--quick", action="store_true", help="small sizes and one round")
    parser.add_argument("--valkey-json", metavar="PATH", help="the module to compare with")
    options = parser.parse_args()
    requests = 20_000 if options.quick else 100_000
    with with_reference("valkey-json", "valkey9", options.valkey_json) as servers:
        memory(servers, HOT_KEYS if options.quick else 100_000)
        throughput(servers, requests, 1 if options.quick else 5)
        one_path(servers["shardis"], 2 * requests)


if __name__ == "__main__":
    main()
