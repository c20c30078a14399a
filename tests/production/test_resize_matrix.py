"""Resizes servers full of each data type and value size, under a checking writer.

With ample memory, every step must finish. At the advised `maxmemory`, it must finish within the
limit, or be refused with nothing changed. The limit is stated with `memory-limit`, and checked
against the processes' PSS. Each step prints a line, which `-s` shows.

    SHARDIS_MATRIX_MB    the memory limit (400); ample servers hold the same data. 250 suits a busy
                         machine, but leaves too little data for any plan to be refused.
"""

from __future__ import annotations

import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from actors.system.footprint import advised_maxmemory
from tests.integration.test_memory_limit import MIB, info
from tests.support import processes
from tests.support.moving import Load
from tests.support.patience import until
from tests.support.resp_client import encode
from tests.support.shardctl import shardctl

pytestmark = [pytest.mark.slow, pytest.mark.timeout(0)]

LIMIT = int(os.environ.get("SHARDIS_MATRIX_MB", "400")) * MIB
STEPS = {
    "grow": ("shards", "add"),
    "rebalance": ("rebalance", "--by", "memory", "--weight", "0=3", "--yes"),
    "shrink": ("shards", "remove"),
}
KEY = b"k:########"


def text(number):
    return f"{number:050}"


def flat(rows):
    return [word for row in rows for word in row]


# Commands that add the elements with the given numbers.
GROWN = {
    "hash": lambda new: [("HSET", KEY, *flat((n, text(n)) for n in new))],
    "list": lambda new: [("RPUSH", KEY, *map(text, new))],
    "set": lambda new: [("SADD", KEY, *map(text, new))],
    "zset": lambda new: [("ZADD", KEY, *flat((n, text(n)) for n in new))],
    "stream": lambda new: [("XADD", KEY, "*", *flat((n, text(n)) for n in new))],
    "series": lambda new: [("TS.ADD", KEY, n, str(n**0.5), "CHUNK_SIZE", 48) for n in new],
    "vectors": lambda new: [
        ("VADD", KEY, "VALUES", 2, n % 97 + 1, n % 89, text(n) * len(new), "EF", 8) for n in new
    ],
    "suggestions": lambda new: [("FT.SUGADD", KEY, n, 1, "PAYLOAD", text(n) * 4) for n in new],
}
INTERLEAVED = ("hash", "list", "set", "zset", "stream")
# Commands that create a value of about the given size.
SIZED = {
    "string": lambda size: [("SET", KEY, "x" * size)],
    "json": lambda size: [("JSON.SET", KEY, "$", json.dumps([*map(text, range(size // 70))]))],
    "bloom": lambda size: [("BF.INSERT", KEY, "CAPACITY", size * 3 // 4, "ITEMS", *range(50))],
    "cuckoo": lambda size: [("CF.INSERT", KEY, "CAPACITY", size * 3 // 4, "ITEMS", *range(20))],
    "cms": lambda size: [("CMS.INITBYDIM", KEY, size // 16, 4), ("CMS.INCRBY", KEY, "a", 1)],
    "topk": lambda size: [("TOPK.RESERVE", KEY, 2, size // 32, 4, "0.9"), ("TOPK.ADD", KEY, "a")],
    "tdigest": lambda size: [
        ("TDIGEST.CREATE", KEY, "COMPRESSION", size // 100),
        ("TDIGEST.ADD", KEY, *range(size // 20)),
    ],
}


def run(client, commands, keys):
    request = b"".join(encode(*command) for command in commands)
    requests = b"".join(request.replace(KEY, b"k:%08d" % key) for key in keys)
    client.send(encode("CLIENT", "REPLY", "OFF") + requests)
    client.call("CLIENT", "REPLY", "ON")


def fill(client, kind, size, total):
    """Core collections grow in turns, so that they share their pages as they do in real use."""
    rounds, usage, step = [], 0, 1 if size < 1000 else 20
    while not rounds or (kind in GROWN and usage < size):
        for _ in range(len(rounds) // 16 + 1):
            new = range(len(rounds) * step, (len(rounds) + 1) * step)
            rounds.append(GROWN[kind](new) if kind in GROWN else SIZED[kind](size))
            run(client, rounds[-1], [0])
        usage = int(client.call("MEMORY", "USAGE", "k:00000000", "SAMPLES", 0)[1:])
    if kind not in INTERLEAVED:
        dump = client.call("DUMP", "k:00000000").partition(b"\r\n")[2][:-2]
        rounds = [[("RESTORE", KEY, 0, dump)]]
    first = 1
    while (more := min((total - info(client, "used_memory")) * 4 // 5 // usage, 20_000)) > 0:
        for commands in rounds:
            run(client, commands, range(first, first + more))
        first += more
    assert not info(client, "total_error_replies")


def status(client):
    return client.call("INFO", "shards", "workers")


def layout(client):
    return re.findall(rb"shard\d+:.*?(pid=\d+).*?(slots=\d+)", status(client))


def digest(client):
    """Return the digest of the data without the writer's counters."""
    client.call("DEL", *(f"count:{seed}:{n}" for seed in range(len(STEPS)) for n in range(200)))
    return client.call("DEBUG", "DIGEST")


@pytest.mark.parametrize("memory", ["ample", "limited"])
@pytest.mark.parametrize("size", [100, 100_000, 10_000_000])
@pytest.mark.parametrize("kind", [*SIZED, *GROWN])
def test_a_plan_finishes_or_changes_nothing(own_server, monkeypatch, kind, size, memory):
    monkeypatch.setattr("tests.support.shardctl.SECONDS_MAX", 900)
    is_limited, advised = memory == "limited", advised_maxmemory(LIMIT, 1, 2)
    server = own_server(shards=2, workers=1, extra=("--memory-limit", str(LIMIT * is_limited)))
    with server.client(600) as client, ThreadPoolExecutor() as pool:
        fill(client, kind, size, int(advised * 0.97))
        client.call("CONFIG", "SET", "maxmemory", advised * is_limited, "appendonly", "yes")
        until(lambda: not info(client, "aof_rewrite_in_progress"), 600)
        expected = digest(client)
        for seed, (step, words) in enumerate(STEPS.items()):
            before, peak = layout(client), 0
            assert before
            with Load(server, clients=1, seed=seed) as writer:
                running = pool.submit(shardctl, server, *words)
                while not running.done():
                    pids = [server.pid, *map(int, re.findall(rb"pid=(\d+)", status(client)))]
                    peak = max(peak, processes.memory_bytes(pids, "Pss"))
                    time.sleep(0.2)
            done = running.result()
            outcome = "refused" if done.returncode else "finished"
            figures = f"peak {peak // MIB} MB, wait {writer.slowest * 1000:.0f} ms"
            print(f"\n{kind} {size} {memory} {step}: {outcome}, {figures} {done.stderr.strip()}")
            assert peak <= LIMIT or not is_limited
            if done.returncode:
                assert is_limited, done.stderr
                assert "MB missing" in done.stderr
                assert layout(client) == before
        assert digest(client) == expected
