"""Benchmarks memory fragmentation and eviction against redis-server, in three scenarios.

fragmentation   Deletes, grows or expires keys, with active defragmentation on if available.
                Reports the growth of RSS divided by the growth of used_memory.
eviction        Uses the server as a cache with room for a tenth of the keys, and reports the hit
                rate. Then writes only new keys, and reports the throughput and how far memory use
                exceeds maxmemory.
resident        Writes values of several sizes, with `maxmemory 100mb` and LRU eviction. Reports the
                growth of real memory use (PSS) after each size, after a pause, and after FLUSHALL.
"""

from __future__ import annotations

import random
import socket
import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate
from typing import Any, BinaryIO, Final

from bench.macro import load, process
from bench.macro.persistence import POLL_SECONDS, ask
from bench.macro.scenarios import Options, one_after_the_other
from bench.macro.servers import Server
from bench.macro.throughput import table

BATCH: Final = 500
SETTLE_SECONDS: Final = 5.0
"""The time allowed for expiry and defragmentation."""
VALUE_BYTES: Final = (16, 48, 100, 200, 400, 800)
HELD: Final = 20_000
"""The number of keys that fit in memory."""
KEYS: Final = 200_000
READS: Final = 150_000
READS_PER_SECOND: Final = 15_000
"""Reads are paced, because LRU clocks have a resolution of one second."""
POLICIES: Final = ("allkeys-lru", "allkeys-lfu", "allkeys-density")
LIMIT_BYTES: Final = 100 << 20
"""The memory limit when measuring writes at maxmemory, and in the `resident` scenario."""
WRITES: Final = 2_000_000
DEPTH: Final = 16
PHASES: Final = ((500_000, 100), (120_000, 1000), (15_000, 8000), (300_000, 300))
"""The number of writes and the value size in each phase of the `resident` scenario."""

Words = Sequence[object]


def encode(words: Words) -> bytes:
    parts = [str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(p), p) for p in parts)


class Client:
    """A connection that sends commands in pipelines."""

    def __init__(self, server: Server) -> None:
        self._socket = socket.create_connection(("127.0.0.1", server.port), 60)
        self._replies: BinaryIO = self._socket.makefile("rb")

    def call(self, commands: Sequence[Words]) -> list[bytes]:
        """Run the commands in one pipeline, and return the first line of each RESP reply.

        For a bulk string, that is the `$<length>` line; the contents are discarded.
        """
        self._socket.sendall(b"".join(map(encode, commands)))
        lines = []
        for _ in commands:
            line = self._replies.readline()
            if line[:1] == b"$" and line != b"$-1\r\n":
                self._replies.read(int(line[1:]) + 2)
            lines.append(line)
        return lines

    def send_all(self, commands: Iterator[Words]) -> None:
        batch: list[Words] = []
        for command in commands:
            batch.append(command)
            if len(batch) == BATCH:
                self.call(batch)
                batch.clear()
        self.call(batch)

    def close(self) -> None:
        self._replies.close()
        self._socket.close()


# Fragmentation


def deleted(keys: int) -> Iterator[Words]:
    """Yield SETs of mixed value sizes, then DELs for about 90% of the keys.

    `keys` is the number of keys to create.
    """
    chance = random.Random(1)
    for number in range(keys):
        yield "SET", f"key:{number}", "x" * chance.choice(VALUE_BYTES)
    for number in range(keys):
        if chance.random() < 0.9:
            yield "DEL", f"key:{number}"


def growing(keys: int) -> Iterator[Words]:
    """Yield SETs that create `keys // 2` small strings, then APPENDs to random ones of them."""
    chance = random.Random(2)
    for number in range(keys // 2):
        yield "SET", f"key:{number}", "x" * 16
    for _ in range(3 * keys // 2):
        yield "APPEND", f"key:{chance.randrange(keys // 2)}", "x" * chance.choice(VALUE_BYTES[:4])


def expiring(keys: int) -> Iterator[Words]:
    """Yield SET commands for `2 * keys` keys, about half of which expire within two seconds.

    Later keys can then reuse the memory of the expired ones.
    """
    chance = random.Random(3)
    for number in range(2 * keys):
        command: list[object] = ["SET", f"key:{number}", "x" * chance.choice(VALUE_BYTES)]
        if chance.random() < 0.5:
            command += ["PX", chance.randrange(100, 2000)]
        yield command


WORKLOADS: Final[dict[str, Callable[[int], Iterator[Words]]]] = {
    "nine in ten deleted": deleted,
    "values that grow": growing,
    "mixed times to live": expiring,
}


def fragmented(server: Server, options: Options) -> dict[str, float]:
    keys = options.memory_keys // 4
    row = {}
    ask(server, "CONFIG", "SET", "activedefrag", "yes")  # fails on servers without it
    ask(server, "CONFIG", "SET", "active-defrag-ignore-bytes", "1mb")
    for name, workload in WORKLOADS.items():
        ask(server, "FLUSHALL")
        ask(server, "MEMORY", "PURGE")
        time.sleep(1)
        resident, used = process.rss_bytes(server.roots), server.used_memory()
        client = Client(server)
        client.send_all(workload(keys))
        client.close()
        time.sleep(SETTLE_SECONDS)
        grown = process.rss_bytes(server.roots) - resident
        row[name] = grown / max(server.used_memory() - used, 1)
        row[f"{name}, MiB"] = grown / 2**20
    return row


def resident_growth(server: Server, options: Options) -> dict[str, float]:
    ask(server, "CONFIG", "SET", "maxmemory", str(LIMIT_BYTES), "maxmemory-policy", POLICIES[0])
    idle = process.pss_bytes(server.roots)

    def growth_after(seconds: float) -> float:
        time.sleep(seconds)
        return (process.pss_bytes(server.roots) - idle) / 2**20

    row = {"idle, MiB": idle / 2**20}
    for writes, size in PHASES:
        words = ["SET", "key:__rand_int__", "x" * size]
        load.benchmark(server, "SET", words, [], 64, writes, 100_000_000, clients=2)
        row[f"{size} B"] = growth_after(0)
    row["5 s later"] = growth_after(5)
    row["20 s later"] = growth_after(15)
    ask(server, "FLUSHALL")
    row["10 s after FLUSHALL"] = growth_after(10)
    return row


# Hit rates


def zipf(chance: random.Random) -> Callable[[int], int]:
    """Return a function that picks the key number for the nth read, with a Zipf distribution."""
    weights = list(accumulate(1 / rank for rank in range(1, KEYS + 1)))
    names = list(range(KEYS))
    chance.shuffle(names)
    return lambda _: names[bisect_left(weights, chance.random() * weights[-1])]


def scanned(chance: random.Random) -> Callable[[int], int]:
    """Return a function that picks the key number for the nth read, mixing two patterns.

    Every third read is part of a sequential scan of all keys. The others follow a Zipf
    distribution.
    """
    often = zipf(chance)
    return lambda number: number // 3 % KEYS if number % 3 == 0 else often(number)


def shifting(chance: random.Random) -> Callable[[int], int]:
    """Return a function that picks the key number for the nth read, with shifting hot keys.

    The distribution is Zipf, and the popular keys change four times during the run.
    """
    often = zipf(chance)
    return lambda number: (often(number) + number * 5 // READS * KEYS // 5) % KEYS


CHOICES: Final = {"Zipf": zipf, "with a scan": scanned, "shifting": shifting}


def hit_rates(server: Server, options: Options) -> dict[str, float]:
    row = {}
    client = Client(server)
    for policy in POLICIES:
        for name, choice in CHOICES.items():
            client.call([("CONFIG", "SET", "maxmemory", 0), ("FLUSHALL",)])
            if client.call([("CONFIG", "SET", "maxmemory-policy", policy)]) != [b"+OK\r\n"]:
                continue  # it is not one of this server's
            client.send_all(("SET", f"key:{number}", "x" * 100) for number in range(HELD))
            client.call([("CONFIG", "SET", "maxmemory", server.used_memory())])
            row[f"{policy}, {name}"] = 100 * hits(client, choice(random.Random(options.seed)))
    client.close()
    return row | at_the_limit(server)


def at_the_limit(server: Server) -> dict[str, float]:
    """Measure writes of new keys at maxmemory, where each write has to evict.

    Return the SETs per second, and the peak percentage by which memory use exceeded maxmemory.
    """
    ask(server, "FLUSHALL")
    limit = server.used_memory() + LIMIT_BYTES
    ask(server, "CONFIG", "SET", "maxmemory", str(limit))
    ask(server, "CONFIG", "SET", "maxmemory-policy", POLICIES[0])
    words = ["SET", "key:__rand_int__", "x" * 100]

    def write() -> float:
        return load.benchmark(server, "SET", words, [], DEPTH, WRITES, 100 * WRITES).rps

    write()  # fill it to the limit
    stopped = threading.Event()
    used = [server.used_memory()]

    def watch() -> None:
        while not stopped.wait(POLL_SECONDS):
            used.append(server.used_memory())

    watching = threading.Thread(target=watch)
    watching.start()
    try:
        speed = write()
    finally:
        stopped.set()
        watching.join()
    return {"SET/s at the limit": speed, "most above it, %": 100 * (max(used) / limit - 1)}


def hits(client: Client, choose: Callable[[int], int]) -> float:
    """Return the hit rate after a warm-up. Each miss is followed by a SET, as in a cache.

    `choose` returns the key number for the nth read.
    """
    begun = time.monotonic()
    found = 0
    for first in range(0, READS, BATCH):
        keys = [f"key:{choose(number)}" for number in range(first, first + BATCH)]
        replies = client.call([("GET", key) for key in keys])
        missed = [key for key, reply in zip(keys, replies, strict=True) if reply == b"$-1\r\n"]
        client.call([("SET", key, "x" * 100) for key in dict.fromkeys(missed)])
        if first >= READS // 5:
            found += BATCH - len(missed)
        time.sleep(max(0.0, begun + first / READS_PER_SECOND - time.monotonic()))
    return found / (READS - READS // 5)


fragmentation = one_after_the_other(fragmented)
resident = one_after_the_other(resident_growth)
eviction = one_after_the_other(hit_rates)


def render(result: dict[str, Any]) -> str:
    """Format the result as a table with one row per server."""
    measured = result["measured"]
    fields = list(dict.fromkeys(field for row in measured.values() for field in row))
    return table(
        ["", *fields],
        [
            [name, *(f"{row[field]:,.2f}" if field in row else "-" for field in fields)]
            for name, row in measured.items()
        ],
    )
