"""Times a shard's background work when idle, beside a light load, and beside a saturating one.

    python -m bench.background [--keys N] [--work save,...] [--shards N] [--tree OTHER_CHECKOUT]

The light load is 5,000 SETs a second, and the saturating one 50 clients with pipelines of 16.
Redis runs the work that it has too. "auto" is the time until a saturated server with the default
save points has split, counted from the start of a save; it needs an idle CPU. "evict" halves
maxmemory, "index" indexes one hash per 20 keys, and "regroup" changes the slot of every key.
"together" runs an index build of one hash per 3 keys, their expiry and a save beside 50 clients
without pipelines, until the first of them ends. Those clients should keep 30% of their rate.

The exit status is 1 if BGSAVE misses a target: beside the light load, twice its idle time and less
than Redis's; beside the saturating one, six times, while clients keep 70% of their rate.
"""

from __future__ import annotations

import argparse
import itertools
import random
import re
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from bench.macro.cases import encode
from bench.macro.fixed_load import Connection, Load, connected
from bench.macro.servers import ROOT, Server, ServerFailed, start_redis, start_shardis
from shardctl.common.client import Client, Target

OPTIONS: Final = ("--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0")
VALUE_BYTES: Final = 100
LIGHT_RATE: Final = 5000
LOADS: Final = {"idle": (0, 0), "light": (10, 1), "saturated": (50, 16)}
CLIENTS: Final = LOADS | {"plain": (50, 1)}
"""The number of clients, and the length of their pipelines."""
REQUESTS: Final = 20_000
BEFORE_SECONDS: Final = 2.0
POLL_SECONDS: Final = 0.05
WORK_SECONDS_MAX: Final = 900.0
SLOWDOWNS_MAX: Final = {"light": 2, "saturated": 6}
RATE_SHARE_MIN: Final = 0.7
SCRIPT_KEYS: Final = 100_000
EXPIRE: Final = "for n = ARGV[1], ARGV[2] do redis.call('PEXPIRE', 'key:' .. n, 1) end"
DOCUMENTS: Final = "for n = ARGV[1], ARGV[2], {} do redis.call('HSET', 'doc:' .. n, 'n', n) end"


class Result(NamedTuple):
    seconds: float
    rate_share: float  # of the clients' rate before
    p99_ms: float


def await_info(client: Client, sections: str, pattern: str) -> None:
    deadline = time.monotonic() + WORK_SECONDS_MAX
    while not re.search(pattern, client.call("INFO", *sections.split())):
        if time.monotonic() > deadline:
            raise ServerFailed(f"INFO never showed {pattern}")
        time.sleep(POLL_SECONDS)


def save(client: Client) -> None:
    client.call("BGSAVE")
    await_info(client, "persistence", "rdb_bgsave_in_progress:0")


def rewrite(client: Client) -> None:
    client.call("BGREWRITEAOF")
    await_info(client, "persistence", "aof_rewrite_in_progress:0")


def sync(client: Client) -> None:
    replica = start_redis(options=("--replicaof", "127.0.0.1", str(client.target.port)))
    try:
        await_info(client, "replication", "state=online")
    finally:
        replica.stop()


def expire(client: Client) -> None:
    client.call("DEBUG", "SET-ACTIVE-EXPIRE", "1")
    await_info(client, "keyspace", r"expires=0\b")


def used_memory(client: Client) -> int:
    return int(re.findall(r"used_memory:(\d+)", client.call("INFO", "memory"))[0])


def evict(client: Client) -> None:
    limit = used_memory(client) // 2
    client.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", str(limit))
    while used_memory(client) > limit * 1.05:
        time.sleep(POLL_SECONDS)


def index(client: Client) -> None:
    client.call("FT.CREATE", "docs", "PREFIX", "1", "doc:", "SCHEMA", "n", "NUMERIC")
    client.call("FT.SEARCH", "docs", "*", "LIMIT", "0", "0", "TIMEOUT", "0")  # waits for the build


def regroup(client: Client) -> None:
    client.call("SHARDIS", "REGROUP", "key:", "{key}")
    while '"regrouping": true' in client.call("SHARDIS", "KEY-GROUPS"):
        time.sleep(POLL_SECONDS)


def split(client: Client) -> None:
    client.call("CONFIG", "SET", "shards", "2")
    while '"changing": true' in client.call("SHARDIS", "SHARDS"):
        time.sleep(POLL_SECONDS)


def auto(client: Client) -> None:
    client.call("CONFIG", "SET", "save", "3600 1 300 100 60 10000", "shards", "auto")
    client.call("BGSAVE", "SCHEDULE")
    await_info(client, "shards", r"(?s)(?=.*\bshard1:).*resizing:0")


def together(client: Client) -> None:
    client.call("FT.CREATE", "docs", "PREFIX", "1", "doc:", "SCHEMA", "n", "NUMERIC")
    client.call("BGSAVE")
    client.call("DEBUG", "SET-ACTIVE-EXPIRE", "1")
    await_info(
        client,
        "persistence keyspace search",
        r"rdb_bgsave_in_progress:0|expires=0\b|indexes_building:0",
    )


OURS_ONLY: Final = (index, regroup, split, auto, together)
WORK: Final = {work.__name__: work for work in (save, rewrite, sync, expire, evict, *OURS_ONLY)}
SETUP_SCRIPTS: Final = {
    "expire": EXPIRE,
    "index": DOCUMENTS.format(20),
    "together": f"{EXPIRE} {DOCUMENTS.format(3)}",
}
ONLY_LOADS: Final = {"auto": ["saturated"], "together": ["plain"]}


def write(server: Server, load: str, keys: int, waits: list[float], over: threading.Event) -> None:
    """Send the load until `over`, and append each request's latency to `waits`."""
    clients, depth = CLIENTS[load]
    names = (b"key:%d" % random.randrange(keys) for _ in itertools.count())
    commands = (encode([b"SET", name, bytes(VALUE_BYTES)]) for name in names)
    requests = itertools.cycle(
        [b"".join(itertools.islice(commands, depth)) for _ in range(REQUESTS)]
    )
    interval, due = 1 / LIGHT_RATE if load == "light" else 0, time.perf_counter()
    with connected(server, clients) as sockets:
        ready = [Connection(one, b"", depth, waits=waits) for one in sockets]
        with closing(Load(ready)) as driver:
            while clients and not over.is_set():
                while ready and due <= time.perf_counter():
                    ready.pop().send(next(requests))
                    due += interval
                if len(ready) == clients:
                    time.sleep(max(due - time.perf_counter(), 0))
                else:
                    ready += driver.turn(interval or POLL_SECONDS)


def measure(server: Server, work: Callable[[Client], None], load: str, keys: int) -> Result:
    waits: list[float] = []
    over = threading.Event()
    target = Target(host="127.0.0.1", port=server.port, timeout_seconds=WORK_SECONDS_MAX)
    with Client(target) as client, ThreadPoolExecutor() as pool:
        client.call("DEBUG", "POPULATE", str(keys), "key", str(VALUE_BYTES))
        if work in (expire, together):
            client.call("DEBUG", "SET-ACTIVE-EXPIRE", "0")
        if script := SETUP_SCRIPTS.get(work.__name__):
            for first in range(1, keys, SCRIPT_KEYS):
                client.call("EVAL", script, "0", str(first), str(first + SCRIPT_KEYS - 1))
        writing = pool.submit(write, server, load, keys, waits, over)
        try:
            while not (waits or writing.done()):
                time.sleep(POLL_SECONDS)
            first = len(waits)
            time.sleep(BEFORE_SECONDS if waits else 0)
            began, before = time.monotonic(), len(waits)
            work(client)
            seconds, during = time.monotonic() - began, sorted(waits[before:])
        finally:
            over.set()
        writing.result()
    if not during:
        return Result(seconds, 0, 0)
    share = len(during) / seconds / ((before - first) / BEFORE_SECONDS)
    return Result(seconds, share, during[len(during) * 99 // 100] * 1000)


def meets_targets(results: dict[tuple[str, str], Result]) -> bool:
    ours = {load: results["shardis", load] for load in LOADS}
    return (
        all(ours[load].seconds <= n * ours["idle"].seconds for load, n in SLOWDOWNS_MAX.items())
        and ours["light"].seconds < results["Redis", "light"].seconds
        and ours["saturated"].rate_share >= RATE_SHARE_MIN
    )


def main() -> int:
    parser = argparse.ArgumentParser(description="Time background work beside clients.")
    parser.add_argument("--keys", type=int, default=10_000_000)
    parser.add_argument("--work", default="save", help=f"some of {','.join(WORK)}")
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument("--tree", type=Path, default=ROOT, help="the checkout to measure")
    options = parser.parse_args()
    starts: dict[str, Callable[[], Server]] = {
        "shardis": lambda: start_shardis(1, options.shards, *OPTIONS, tree=options.tree),
        "Redis": lambda: start_redis(options=OPTIONS),
    }
    is_met = True
    for work in (WORK[name] for name in options.work.split(",")):
        results = {}
        names = ["shardis"] if work in OURS_ONLY else list(starts)
        for name, load in itertools.product(names, ONLY_LOADS.get(work.__name__, list(LOADS))):
            server = starts[name]()
            try:
                result = results[name, load] = measure(server, work, load, options.keys)
            finally:
                server.stop()
            clients = f", clients keep {result.rate_share:4.0%}, p99 {result.p99_ms:.2f} ms"
            head = f"{work.__name__:8}{name:8}{load:10}{result.seconds:7.2f} s"
            sys.stdout.write(f"{head}{clients * (load != 'idle')}\n")
        is_met &= work is not save or meets_targets(results)
    return int(not is_met)


if __name__ == "__main__":
    sys.exit(main())
