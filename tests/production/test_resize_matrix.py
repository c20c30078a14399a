"""Resizes servers full of each data type and value size, under a checking writer.

With ample memory, every step must finish. At the advised `maxmemory`, it must finish within the
limit, or be refused with nothing changed. The limit is stated with `memory-limit`, and checked
against the processes' PSS. Each step prints a line, which `-s` shows.

Mixes of strings and collections are split without a limit too, to compare the estimate with the
real need.

    SHARDIS_MATRIX_MB    the memory limit (400); ample servers hold the same data. 250 suits a busy
                         machine, but leaves too little data for any plan to be refused.
"""

from __future__ import annotations

import itertools
import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from random import Random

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


def memory_of(server, client):
    pids = [server.pid, *map(int, re.findall(rb"pid=(\d+)", status(client)))]
    return processes.memory_bytes(pids, "Pss")


def run_measured(server, client, *words):
    """Run shardctl, and return its outcome and the server's peak memory meanwhile."""
    with ThreadPoolExecutor() as pool:
        running, peak = pool.submit(shardctl, server, *words), 0
        while not running.done():
            peak = max(peak, memory_of(server, client))
            time.sleep(0.2)
    return running.result(), peak


@pytest.mark.parametrize("memory", ["ample", "limited"])
@pytest.mark.parametrize("size", [100, 100_000, 10_000_000])
@pytest.mark.parametrize("kind", [*SIZED, *GROWN])
def test_a_plan_finishes_or_changes_nothing(own_server, monkeypatch, kind, size, memory):
    monkeypatch.setattr("tests.support.shardctl.SECONDS_MAX", 900)
    is_limited, advised = memory == "limited", advised_maxmemory(LIMIT, 1, 2)
    server = own_server(shards=2, workers=1, extra=("--memory-limit", str(LIMIT * is_limited)))
    with server.client(600) as client:
        fill(client, kind, size, int(advised * 0.97))
        client.call("CONFIG", "SET", "maxmemory", advised * is_limited, "appendonly", "yes")
        until(lambda: not info(client, "aof_rewrite_in_progress"), 600)
        expected = digest(client)
        for seed, (step, words) in enumerate(STEPS.items()):
            before = layout(client)
            assert before
            with Load(server, clients=1, seed=seed) as writer:
                done, peak = run_measured(server, client, *words)
            outcome = "refused" if done.returncode else "finished"
            figures = f"peak {peak // MIB} MB, wait {writer.slowest * 1000:.0f} ms"
            print(f"\n{kind} {size} {memory} {step}: {outcome}, {figures} {done.stderr.strip()}")
            assert peak <= LIMIT or not is_limited
            if done.returncode:
                assert is_limited, done.stderr
                assert "MB missing" in done.stderr
                assert layout(client) == before
        assert digest(client) == expected


def fill_mix(client, share, arrangement, total):
    """Write `total` bytes, with `share` of them in collections of about 4 kB.

    Those come "apart" from the strings, "interleaved" with them, or "aged" by more writes that
    evict random keys.
    """
    rng, names, kinds = Random(0), itertools.count(), itertools.cycle(INTERLEAVED)
    words = [f"{n:0100}" for n in range(32)]
    pairs = flat(enumerate(words))
    collections = {
        "hash": encode("HSET", KEY, *pairs),
        "list": encode("RPUSH", KEY, *words),
        "set": encode("SADD", KEY, *words),
        "zset": encode("ZADD", KEY, *pairs),
        "stream": encode("XADD", KEY, "*", *pairs),
    }
    strings = [encode("SET", KEY, "x" * size) for size in range(50, 1000, 10)]

    def write(share):
        chance = share / (share + 7 * (1 - share))  # a collection is as large as seven strings
        batch = (
            collections[next(kinds)] if rng.random() < chance else rng.choice(strings)
            for _ in range(1000)
        )
        requests = b"".join(one.replace(KEY, b"k:%08d" % next(names)) for one in batch)
        client.send(encode("CLIENT", "REPLY", "OFF") + requests)
        client.call("CLIENT", "REPLY", "ON")

    while (used := info(client, "used_memory")) < total:
        write(used < total * share if arrangement == "apart" else share)
    client.call("CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", total)
    for _ in range(next(names) * 2 // 1000 if arrangement == "aged" else 0):
        write(share)


@pytest.mark.parametrize(("memory", "fullness"), [("ample", 1), ("limited", 1), ("limited", 0.67)])
@pytest.mark.parametrize("arrangement", ["apart", "interleaved", "aged"])
@pytest.mark.parametrize("share", [0.06, 0.3, 0.8])
def test_a_mix_needs_no_more_than_its_estimate(
    own_server, monkeypatch, share, arrangement, memory, fullness
):
    monkeypatch.setattr("tests.support.shardctl.SECONDS_MAX", 900)
    is_limited, advised = memory == "limited", advised_maxmemory(LIMIT, 1, 2)
    server = own_server(shards="auto", workers=1, extra=("--memory-limit", str(LIMIT * is_limited)))
    with server.client(600) as client:
        fill_mix(client, share, arrangement, int(advised * fullness))
        client.call("CONFIG", "SET", "maxmemory", advised)
        plan = json.loads(
            client.call("SHARDIS", "MOVE", 1, "8192-16383", "DRYRUN").split(b"\r\n")[1]
        )
        before = memory_of(server, client)
        done, peak = run_measured(server, client, "shards", "add")
    print(
        f"\n{share:.0%} collections, {arrangement}, {fullness:.0%} full, {memory}: estimate "
        f"{plan['memory_needed'] // MIB} MB, real {(peak - before) // MIB} MB, "
        f"peak {peak // MIB} MB {done.stderr.strip() * done.returncode}"
    )
    assert peak - before <= plan["memory_needed"]
    assert peak <= LIMIT or not is_limited
    assert not done.returncode or (is_limited and "Nothing was changed" in done.stderr)
