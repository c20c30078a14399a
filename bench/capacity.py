"""Counts the real values that a cache keeps in one container, with and without compress-strings.

    python -m bench.capacity FOLDER [--limits 512,256] [--rounds 3] [--publish]

FOLDER holds HTML pages; bench/capacity_values.py names the sources of all values. Redis 8 gets
three quarters of the limit as maxmemory, and shardis gets memory-limit and maxmemory-auto. Each is
filled until it has evicted a fifth of what was written. Then the servers take turns in rounds of
unpipelined SETs and GETs from 16 clients. The run fails on a refused write or a wrong value.
"""

from __future__ import annotations

import argparse
import json
import re
import socket
import sys
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median
from typing import Any, Final

from bench import capacity_report
from bench.capacity_report import OFF, ON, REDIS
from bench.capacity_values import corpora
from bench.macro import machine, process, publish
from bench.macro.servers import NEWEST, ROOT, Server, start_redis, start_shardis
from protocol.client.requests import encode

CLIENTS: Final = 16
BATCH_BYTES: Final = 500_000
BATCHES_PER_READING: Final = 10
REQUESTS_MAX: Final = 3000


class Client:
    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), 60)
        self._file = self._socket.makefile("rb")

    def close(self) -> None:
        self._file.close()
        self._socket.close()

    def send(self, *commands: list[bytes]) -> None:
        self._socket.sendall(b"".join(map(encode, commands)))

    def read(self) -> bytes | None:
        line = self._file.readline()
        if line[:1] in (b"-", b""):
            raise SystemExit(f"a request failed: {line!r}")
        if line[:1] != b"$":
            return line
        return None if line == b"$-1\r\n" else self._file.read(int(line[1:]) + 2)[:-2]

    def number(self, command: list[bytes], prefix: bytes) -> int:
        self.send(command)
        return int(re.findall(prefix + rb"(\d+)", self.read() or b"")[0])


class Cache:
    """A server that is filled with one kind of value. Each key's value is unique."""

    def __init__(self, server: Server, values: Sequence[bytes], stack: ExitStack) -> None:
        stack.callback(server.stop)
        self._server, self._values = server, values
        self._clients = [stack.enter_context(closing(Client(server.port))) for _ in range(CLIENTS)]
        self._written = self._peak = 0
        self._times: dict[str, list[float]] = {"set_us": [], "get_us": []}

    @property
    def keys(self) -> int:
        return self._clients[0].number([b"DBSIZE"], b":")

    def fill(self) -> None:
        client = self._clients[0]
        batch = max(BATCH_BYTES * len(self._values) // sum(map(len, self._values)), 1)
        while client.number([b"INFO", b"stats"], b"evicted_keys:") * 4 <= self.keys:
            for _ in range(BATCHES_PER_READING):
                client.send(*self._writes(batch))
                for _ in range(batch):
                    client.read()
            self._read_memory()

    def time_requests(self) -> None:
        writes = self._writes(min(REQUESTS_MAX, self.keys // 4))
        self._timed("set_us", writes)
        replies = self._timed("get_us", [[b"GET", key] for _, key, _ in writes])
        right = sum(reply == write[2] for reply, write in zip(replies, writes, strict=True))
        if right + replies.count(None) < len(writes) or right < len(writes) // 2:
            raise SystemExit("values are wrong, or most of the newest are missing")
        self._read_memory()

    def result(self) -> dict[str, float]:
        times = {name: round(median(found), 1) for name, found in self._times.items()}
        return {"keys": self.keys, "peak_mb": self._peak >> 20, **times}

    def _writes(self, count: int) -> list[list[bytes]]:
        numbers, values = range(self._written, self._written + count), self._values
        self._written += count
        return [[b"SET", b"cache:%d" % n, values[n % len(values)] + b"%d" % n] for n in numbers]

    def _timed(self, name: str, requests: list[list[bytes]]) -> list[bytes | None]:
        before, replies = process.cpu_seconds(self._server.roots), []
        for at in range(0, len(requests), CLIENTS):
            pairs = list(zip(self._clients, requests[at : at + CLIENTS], strict=False))
            for client, request in pairs:
                client.send(request)
            replies += [client.read() for client, _ in pairs]
        seconds = process.cpu_seconds(self._server.roots) - before
        self._times[name].append(seconds / len(requests) * 1e6)
        return replies

    def _read_memory(self) -> None:
        """Track the anonymous and shared memory, which a container cannot reclaim."""
        pids = (pid for root in self._server.roots for pid in process.tree(root))
        text = "".join(Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in pids)
        kib = sum(map(int, re.findall(r"Pss_(?:Anon|Shmem):\s+(\d+)", text)))
        self._peak = max(self._peak, kib << 10)


def start(name: str, limit: int) -> Server:
    policy = "--maxmemory-policy", "allkeys-lru"
    if name == REDIS:
        return start_redis((), NEWEST, (*policy, "--maxmemory", f"{limit * 3 // 4}mb"))
    sizing = "--maxmemory-auto", "yes", "--memory-limit", f"{limit}mb"
    return start_shardis(0, 0, *policy, *sizing, *("--compress-strings", "yes") * (name == ON))


def measure(values: Sequence[bytes], limit: int, rounds: int) -> dict[str, Any]:
    with ExitStack() as stack:
        caches = {name: Cache(start(name, limit), values, stack) for name in (REDIS, OFF, ON)}
        for cache in caches.values():
            cache.fill()
        for _ in range(rounds):
            for cache in caches.values():
                cache.time_requests()
        return {name: cache.result() for name, cache in caches.items()}


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("folder", type=Path)
    parser.add_argument("--limits", default="512,256", help="the containers' sizes in MB")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--publish", action="store_true", help="save the result, and update docs")
    options = parser.parse_args()
    result: dict[str, Any] = {"machine": machine.describe(), "rounds": options.rounds, "rows": []}
    if options.publish and result["machine"]["dirty"]:
        raise SystemExit("Not published: the tree has uncommitted changes.")
    found = corpora(options.folder)
    for limit in map(int, options.limits.split(",")):
        for name, values in found.items():
            print(f"{name} in {limit} MB", file=sys.stderr)
            row = {"values": name, "bytes": sum(map(len, values)) // len(values), "limit_mb": limit}
            result["rows"].append(row | measure(values, limit, options.rounds))
    print(capacity_report.markdown(result))
    if options.publish:
        (ROOT / capacity_report.RESULT).write_text(json.dumps(result, indent=1) + "\n")
        (ROOT / capacity_report.PAGE).write_text(capacity_report.page(ROOT))
        for path, text in publish.pages(ROOT).items():  # the README's chart
            path.write_text(text)


if __name__ == "__main__":
    main()
