"""Compares two ways to proxy clients to a primary: through a replica, and through HAProxy.

    python -m bench.relay [--quick]

A shardis replica forwards the connections on its `primary-port` to the primary. HAProxy, which must
be installed, does the same in TCP mode. Both use one thread.

The benchmark prints each proxy's throughput and CPU time. The replica's CPU time includes applying
the replicated writes.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import Final

from bench.macro import load
from bench.macro.servers import Server, free_port, start_shardis

KEYS: Final = 1000
ROWS: Final = ((1, 64, 100_000), (16, 64, 800_000), (1, 65_536, 10_000))
"""The pipeline depth, value size in bytes and number of requests of each benchmark."""
HAPROXY: Final = """\
global
    nbthread 1
    maxconn 200
listen redis
    mode tcp
    timeout connect 10s
    timeout client 1m
    timeout server 1m
    bind 127.0.0.1:{port}
    server primary 127.0.0.1:{primary}
"""


def start_proxies(stack: ExitStack, binary: str) -> dict[str, Server]:
    options = "--protected-mode", "no", "--repl-diskless-sync-delay", "0", "--primary-port"
    direct = free_port()
    primary = start_shardis(1, 1, *options, str(direct))
    stack.callback(primary.stop)
    relayed = free_port()
    replica = start_shardis(
        1, 1, *options, str(relayed), "--replicaof", "127.0.0.1", str(primary.port)
    )
    stack.callback(replica.stop)
    haproxy = Server(port := free_port(), [port], Path(tempfile.mkdtemp()))
    stack.callback(haproxy.stop)
    (haproxy.directory / "haproxy.cfg").write_text(HAPROXY.format(port=port, primary=direct))
    haproxy.launch(binary, "-db", "-f", "haproxy.cfg")
    proxies = {"relay": replace(replica, port=relayed), "HAProxy": haproxy}
    for proxy in proxies.values():
        proxy.wait_ready()
    return proxies


def main() -> None:
    parser = argparse.ArgumentParser(description="Compare the relay with HAProxy.")
    parser.add_argument("--quick", action="store_true", help="fewer requests and rounds")
    divisor, rounds = (5, 4) if parser.parse_args().quick else (1, 6)
    binary = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")
    if binary is None:
        parser.error("haproxy is not installed")
    with ExitStack() as stack:
        proxies = start_proxies(stack, binary)
        for depth, size, requests in ROWS:
            for test in ("SET", "GET"):
                run = ["-t", test, "-d", str(size)], depth, requests // divisor, KEYS
                samples: dict[str, list[load.Sample]] = {name: [] for name in proxies}
                for turn in range(rounds):
                    for name in sorted(proxies, reverse=bool(turn % 2)):
                        samples[name].append(load.benchmark(proxies[name], name, [], *run))
                rates = {name: median(one.rps for one in some) for name, some in samples.items()}
                row = f"{test} {size:>5} B, depth {depth:<2}"
                for name, some in samples.items():
                    cpu_us = median(one.cpu_us for one in some)
                    row += f"  {name} {rates[name] / 1e3:>6,.1f} k/s, {cpu_us:6.2f} us CPU"
                sys.stdout.write(f"{row}  ratio {rates['relay'] / rates['HAProxy']:.2f}\n")


if __name__ == "__main__":
    main()
