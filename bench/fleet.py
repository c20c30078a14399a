"""Measures the server's CPU time and memory when many clients reconnect, compared with Redis 8.

    python -m bench.fleet [--only subscriptions,consumers] [--shards 3] [--workers 2]

For example, 1,000 clients subscribe or block at once, and then all disconnect. Each reported time
is the total CPU time of the server's processes, as a median over several rounds.
"""

from __future__ import annotations

import argparse
import resource
import socket
import statistics
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from bench.macro import load, process
from bench.macro.servers import Server, ServerFailed, exchange, start_redis, start_shardis
from protocol.client.requests import encode

SUBSCRIPTIONS: Final = 10_000
SUBSCRIBERS: Final = 1000
CONSUMERS: Final = 1000
STREAMS: Final = 8
CLIENTS: Final = 5000
CHANNELS: Final = 200_000
POLL_SECONDS: Final = 0.1
TIMEOUT_SECONDS: Final = 120


class Fleet:
    """Opens many client connections to one server, and records what they cost that server."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.connections = ExitStack()
        self.polls: list[str] = []
        self.samples: dict[str, list[float]] = defaultdict(list)

    def connect(self, count: int) -> list[socket.socket]:
        address = "127.0.0.1", self.server.port
        links = [socket.create_connection(address, TIMEOUT_SECONDS) for _ in range(count)]
        for link in links:
            self.connections.enter_context(link).sendall(b"PING\r\n")
        for link in links:
            read_replies(link, 1)
        return links

    def poll(self, command: str) -> bytes:
        time.sleep(POLL_SECONDS)
        return exchange(self.server.port, encoded([command]))

    def wait_for(self, command: str, expected: str) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            self.polls.append(command)
            if f"{expected}\r\n".encode() in self.poll(command):
                return
        raise ServerFailed(f"{command} never reported {expected}")

    @contextmanager
    def timing(self, row: str) -> Iterator[None]:
        pids = process.tree(self.server.roots[0])
        self.polls.clear()
        start = sum(map(process.own_cpu_seconds, pids))
        yield
        end = sum(map(process.own_cpu_seconds, pids))
        # Repeat the step's polls on the now idle server, in order to subtract their cost.
        for command in self.polls:
            self.poll(command)
        polling = sum(map(process.own_cpu_seconds, pids)) - end
        self.samples[f"{row}, ms"].append(1e3 * (end - start - polling))


def encoded(commands: Iterable[str]) -> bytes:
    return b"".join(encode(command.encode().split()) for command in commands)


def read_replies(link: socket.socket, count: int) -> None:
    with link.makefile("rb") as replies:
        load.skip_replies(replies, count)


def pipeline(link: socket.socket, commands: list[str]) -> None:
    threading.Thread(target=link.sendall, args=(encoded(commands),), daemon=True).start()
    read_replies(link, len(commands))


def subscriptions(fleet: Fleet) -> None:
    (link,) = fleet.connect(1)
    rows = [[kind + verb] for kind in ("", "P", "S") for verb in ("SUBSCRIBE", "UNSUBSCRIBE")]
    for names in (*rows, ["SUBSCRIBE", "PSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE"]):
        commands = [f"{name} c:{n}" for n in range(SUBSCRIPTIONS // len(names)) for name in names]
        with fleet.timing(f"{SUBSCRIPTIONS:,} pipelined {'mixed' if names[1:] else names[0]}"):
            pipeline(link, commands)


def subscribers(fleet: Fleet) -> None:
    links = fleet.connect(SUBSCRIBERS)
    requests = [encoded(f"SUBSCRIBE c:{n}:{m}" for m in range(10)) for n in range(SUBSCRIBERS)]
    with fleet.timing(f"{SUBSCRIBERS:,} clients subscribe 10 times"):
        for link, request in zip(links, requests, strict=True):
            link.sendall(request)
        for link in links:
            read_replies(link, 10)
    with fleet.timing(f"{SUBSCRIBERS:,} subscribers disconnect"):
        fleet.connections.close()
        fleet.wait_for("PUBSUB CHANNELS", "*0")


def consumers(fleet: Fleet) -> None:
    keys = [f"stream:{n}" for n in range(STREAMS)]
    for name, position in (("XREADGROUP GROUP g consumer:{}", " >"), ("XREAD", " $")):
        links = fleet.connect(CONSUMERS)
        pipeline(links[0], ["FLUSHALL", *(f"XGROUP CREATE {key} g $ MKSTREAM" for key in keys)])
        command = f"{name} COUNT 1 BLOCK 0 STREAMS {' '.join(keys)}{position * STREAMS}"
        requests = [encoded([command.format(n)]) for n in range(CONSUMERS)]
        row = f"{CONSUMERS:,} {name.split()[0]} clients"
        with fleet.timing(f"{row} block"):
            for link, request in zip(links, requests, strict=True):
                link.sendall(request)
            fleet.wait_for("INFO clients", f"blocked_clients:{CONSUMERS}")
        with fleet.timing(f"{row} disconnect"):
            fleet.connections.close()
            fleet.wait_for("INFO clients", "blocked_clients:0")


def listing(fleet: Fleet) -> None:
    link, *_ = fleet.connect(CLIENTS)
    with fleet.timing(f"CLIENT LIST of {CLIENTS:,}"):
        pipeline(link, ["CLIENT LIST"])


def memory(fleet: Fleet) -> None:
    (link,) = fleet.connect(1)
    before = process.rss_bytes(fleet.server.roots)
    pipeline(link, [f"SUBSCRIBE channel:{n}" for n in range(CHANNELS)])
    growth = process.rss_bytes(fleet.server.roots) - before
    fleet.samples[f"{CHANNELS:,} channels, resident MB"].append(growth / 1e6)


SCENARIOS: Final[tuple[Callable[[Fleet], None], ...]] = (
    memory,  # runs first, so that there is no freed memory to reuse
    subscriptions,
    subscribers,
    consumers,
    listing,
)


def measure(server: Server, only: list[str], rounds: int) -> dict[str, float]:
    fleet = Fleet(server)
    try:
        for scenario in (one for one in SCENARIOS if one.__name__ in only):
            for _ in range(1 if scenario is memory else rounds):
                with fleet.connections:
                    scenario(fleet)
                fleet.wait_for("INFO clients", "connected_clients:1")
                fleet.wait_for("INFO stats", "pubsub_channels:0")
    finally:
        server.stop()
    return {row: statistics.median(samples) for row, samples in fleet.samples.items()}


def main() -> None:
    names = ",".join(scenario.__name__ for scenario in SCENARIOS)
    parser = argparse.ArgumentParser(description="Benchmark a reconnecting fleet of clients.")
    parser.add_argument("--only", default=names, help=f"some of {names}")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--shards", type=int, default=3)
    parser.add_argument("--workers", type=int, default=2)
    options = parser.parse_args()
    only = options.only.split(",")
    if unknown := set(only) - set(names.split(",")):
        parser.error(f"unknown scenario: {', '.join(sorted(unknown))}")
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    redis = measure(start_redis(release="redis8"), only, options.rounds)
    ours = measure(start_shardis(options.workers, options.shards), only, options.rounds)
    sys.stdout.write(f"{'':<42}{'Redis':>9}{'shardis':>9}{'ratio':>7}\n")
    for row, value in ours.items():
        sys.stdout.write(f"{row:<42}{redis[row]:>9.1f}{value:>9.1f}{value / redis[row]:>7.1f}\n")


if __name__ == "__main__":
    main()
