"""Measures a bystander's longest wait while a server does routine work or serves a long request.

It is one run of each server, so take the least of several before believing a stall.
"""

from __future__ import annotations

import multiprocessing
import random
import socket
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from bench.macro import machine
from bench.macro.cases import encode
from bench.macro.overview import label
from bench.macro.scenarios import Options, say, session
from bench.macro.servers import Server, ServerFailed, Variant
from bench.macro.throughput import table

KEYS: Final = 3_000_000
ITEMS: Final = 500  # per request
NUMBER: Final = "@@@@@"  # stands for the number of a request
PIPELINE: Final = 1000  # commands
KEYS_PER_PIPELINE: Final = 300_000
SCRIPT_LIMIT_MS: Final = 100


class Client:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.file = self.socket.makefile("rb")

    def read(self) -> bytes:
        """Read a reply. Return a string's contents, or else the first line."""
        line = self.file.readline()
        if not line or (line[:1] == b"-" and b"rolled back" not in line):
            raise ServerFailed(line.decode() or "the connection was closed")
        if line[:1] == b"$" and line != b"$-1\r\n":
            return self.file.read(int(line[1:]) + 2)
        for _ in range(int(line[1:]) if line[:1] == b"*" else 0):
            self.read()
        return line

    def __call__(self, *words: object) -> bytes:
        self.socket.sendall(encode([str(word).encode() for word in words]))
        return self.read()

    def repeat(self, count: int, head: list[object], item: Callable[[int], Iterable[str]]) -> None:
        """Send `count` items, in commands that begin with `head`."""
        words = [*head, *(word for n in range(ITEMS) for word in item(n))]
        request = encode([str(word).encode() for word in words])
        for number in range(count // ITEMS):
            self.socket.sendall(request.replace(NUMBER.encode(), b"%05d" % number))
            self.read()

    def pipeline(self, commands: Iterable[Sequence[object]]) -> None:
        requests = [encode([str(word).encode() for word in words]) for words in commands]
        self.socket.sendall(b"".join(requests))
        for _ in requests:
            self.read()

    def knows(self, command: str) -> bool:
        return self("COMMAND", "LIST", "FILTERBY", "PATTERN", command) != b"*0\r\n"

    def await_persistence(self) -> None:
        jobs = b"rdb_bgsave_in_progress", b"aof_rewrite_in_progress", b"aof_rewrite_scheduled"
        time.sleep(0.2)
        while not all(job + b":0" in self("INFO", "persistence") for job in jobs):
            time.sleep(0.1)


def probe(port: int, longest: Any) -> None:
    client = Client(port)
    for n in range(1 << 62):
        began = time.perf_counter()
        client("GET", f"probe:{n % 64}")
        longest.value = max(longest.value, time.perf_counter() - began)
        time.sleep(0.001)


def events(call: Client, keys: int) -> Iterator[str]:
    """Cause each event in turn, and then yield its name."""
    call.repeat(keys, ["MSET"], lambda n: (f"user:{NUMBER}{n}", "v" * 200))
    time.sleep(keys / 250_000)
    yield "filling"
    call.repeat(keys * 2 // 3, ["SADD", "big"], lambda n: [f"member:{NUMBER}{n}"])
    yield "growing a large set"
    call("CONFIG", "SET", "appendonly", "yes")
    call.await_persistence()
    yield "enabling the AOF"
    call("BGSAVE", "SCHEDULE")
    for member in range(2000):
        call("SADD", "big", member)
    call.await_persistence()
    yield "BGSAVE beside SADD"
    call("DEL", "big")
    time.sleep(1)
    yield "DEL of that set"
    expire_ms = int(time.time() * 1000) + keys // 375
    script = f"for _, key in ipairs(KEYS) do redis.call('SET', key, 1, 'PXAT', {expire_ms}) end"
    call.repeat(keys // 6, ["EVAL", script, ITEMS], lambda n: [f"{{t{NUMBER}}}{n}"])
    while int(call("DBSIZE")[1:]) > keys:
        time.sleep(0.1)
    yield "mass expiry"
    call("KEYS", "*nothing*")
    yield "KEYS without a match"
    call("KEYS", "*")
    yield "KEYS *"
    if call("CONFIG", "GET", "script-time-limit") != b"*0\r\n":
        call("CONFIG", "SET", "script-time-limit", SCRIPT_LIMIT_MS)
        call("EVAL", "for n = 1, 10000 do redis.call('SET', n, n) end while true do end", 0)
        yield f"an endless script, limited to {SCRIPT_LIMIT_MS} ms"
    used = int(call("INFO", "memory").partition(b"used_memory:")[2].split()[0])
    call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", used * 4 // 5)
    time.sleep(4)
    call("CONFIG", "SET", "maxmemory", 0)
    yield "evicting a fifth"
    call("FLUSHALL")
    time.sleep(2)
    yield "FLUSHALL"
    yield from bulk_loads(call, max(keys // KEYS_PER_PIPELINE, 1))


def bulk_loads(call: Client, pipelines: int) -> Iterator[str]:
    """Send pipelines of commands that are small but slow, as `events` does."""
    draw = random.Random(1)
    batches = [range(n * PIPELINE, (n + 1) * PIPELINE) for n in range(pipelines)]
    call.pipeline(["RPUSH", f"list:{n}", *draw.sample(range(10**6), 2000)] for n in range(16))
    for batch in batches:
        call.pipeline(["SORT", f"list:{n % 16}", "LIMIT", 1000, 1] for n in batch)
    yield "pipelines of SORT"
    if call.knows("VADD"):
        for batch in batches:
            call.pipeline(
                ["VADD", "vectors", "VALUES", 128, *draw.choices(range(-99, 99), k=128), n]
                for n in batch
            )
        yield "pipelines of VADD"
    if call.knows("FT.CREATE"):
        call("FT.CREATE", "docs", "PREFIX", 1, "doc:", "SCHEMA", "text", "TEXT", "n", "NUMERIC")
        yield "the first FT.CREATE"  # which imports the search module
        words = [f"word{n}" for n in range(50_000)]
        for batch in batches:
            call.pipeline(
                ["HSET", f"doc:{n}", "n", n, "text", " ".join(draw.choices(words, k=80))]
                for n in batch
            )
        yield "pipelines of indexed HSET"


def measure(server: Server, options: Options) -> dict[str, float]:
    """Return the longest wait during each event, in milliseconds."""
    longest = multiprocessing.Value("d", 0.0, lock=False)
    bystander = multiprocessing.get_context("fork").Process(
        target=probe, args=(server.port, longest)
    )
    bystander.start()
    waits = {}
    try:
        for event in events(Client(server.port), options.keys):
            time.sleep(0.05)
            if not bystander.is_alive():
                raise ServerFailed(f"the bystander failed during {event}")
            waits[event], longest.value = longest.value * 1000, 0.0
            say(f"{event}: {waits[event]:.0f} ms")
    finally:
        bystander.kill()
        bystander.join()
    return waits


def stalls(variants: Sequence[Variant], options: Options) -> dict[str, Any]:
    """Return each server's waits under "stalls", and the servers that failed under "failed"."""
    rows: dict[str, dict[str, float]] = {}
    part = {"machine": machine.describe(), "keys": options.keys, "rows": rows}

    def record(server: Server, name: str) -> None:
        rows[label(name, server)] = measure(server, options)

    with session() as opened:
        for variant in variants:
            say(variant.name)
            if server := opened.start(variant):
                opened.attempt(variant.name, record, server, variant.name)
                opened.stop(variant.name)
        return {"stalls": part, "failed": dict(opened.failed)}


def markdown(part: dict[str, Any]) -> str:
    facts = part["machine"]
    rows: dict[str, dict[str, float]] = part["rows"]
    lines = [
        [event, *(f"{row[event]:,.0f}" if event in row else "-" for row in rows.values())]
        for event in max(rows.values(), key=len, default={})
    ]
    return (
        f"The longest that another client's `GET` waited, with {part['keys']:,} keys; one run.\n"
        f"{facts['cpu']}, {facts['cores']} cores, commit {facts['commit']}.\n\n"
    ) + table(["Longest wait, ms", *rows], lines)
