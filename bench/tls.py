"""Compares GET and SET over TLS with Redis 8, using the default worker and shard counts.

    python -m bench.tls [--quick] [--bytes N]

It needs the openssl command, and a redis-benchmark with TLS support.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import replace
from statistics import median
from typing import Final

from bench.macro import load
from bench.macro.servers import Server, free_port, start_redis, start_shardis

KEYS: Final = 10_000
REQUESTS_BY_DEPTH: Final = {1: 100_000, 16: 800_000}


def make_certificate(folder: str) -> tuple[str, ...]:
    """Create a self-signed certificate, and return the server options that use it."""
    certificate, key = f"{folder}/server.crt", f"{folder}/server.key"
    command = ["openssl", "req", "-x509", "-nodes", "-subj", "/CN=localhost"]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"]
    subprocess.run([*command, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    return "--tls-cert-file", certificate, "--tls-key-file", key, "--tls-auth-clients", "no"


def measure(
    servers: dict[str, Server], options: list[str], depth: int, requests: int, rounds: int
) -> str:
    """Run redis-benchmark with `options` on each server, and return a line that compares them.

    The line shows throughput and CPU time, as medians over `rounds` runs at pipeline depth `depth`.
    """
    samples: dict[str, list[load.Sample]] = {name: [] for name in servers}
    for _ in range(rounds):
        for name, server in servers.items():
            samples[name].append(load.benchmark(server, name, [], options, depth, requests, KEYS))
    rates = {name: median(one.rps for one in some) for name, some in samples.items()}
    cells = "".join(
        f"  {name} {rates[name] / 1e3:>7,.1f} k/s, {median(one.cpu_us for one in some):5.2f} us CPU"
        for name, some in samples.items()
    )
    return f"{cells}  ratio {rates['shardis'] / rates['Redis']:.2f}"


def main() -> None:
    parser = argparse.ArgumentParser(description="Benchmark GET and SET over TLS.")
    parser.add_argument("--quick", action="store_true", help="fewer requests and rounds")
    parser.add_argument("--bytes", type=int, default=64, help="the size of a value")
    arguments = parser.parse_args()
    divisor, rounds = (5, 3) if arguments.quick else (1, 5)
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        files = make_certificate(folder)
        servers: dict[str, Server] = {}
        for name in ("shardis", "Redis"):
            port = free_port()
            tls = ("--tls-port", str(port), *files)
            server = (
                start_redis((), "redis8", tls) if name == "Redis" else start_shardis(0, 0, *tls)
            )
            stack.callback(server.stop)
            servers[name] = replace(server, port=port)
        for depth, requests in REQUESTS_BY_DEPTH.items():
            for test in ("SET", "GET"):
                options = ["--tls", "--insecure", "-t", test, "-d", str(arguments.bytes)]
                row = measure(servers, options, depth, requests // divisor, rounds)
                sys.stdout.write(f"{test}, depth {depth:<2}{row}\n")


if __name__ == "__main__":
    main()
