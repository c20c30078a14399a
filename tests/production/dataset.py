"""Loads a dataset of mixed types, whose size is SHARDIS_SOAK_MB (2 GB by default).

It includes five large collections. At the default size, each has a million elements. A tenth of
the data is a stream with a consumer group, which `activity` keeps changing.
"""

from __future__ import annotations

import itertools
import json
import os
from collections.abc import Iterator
from random import Random

from tests.production.servers import PATIENCE_SECONDS, Production
from tests.swarm.clients import Command

FULL_MB = 2048
SIZE_MB = int(os.environ.get("SHARDIS_SOAK_MB", FULL_MB))
ELEMENTS = 1_000_000 * SIZE_MB // FULL_MB
LENGTHS = {"hash": "HLEN", "set": "SCARD", "zset": "ZCARD", "list": "LLEN", "stream": "XLEN"}
BATCH = 1000
ACTIVE_STREAM = "active:stream"
ENTRY_BYTES = 1000
ACTIVE_ENTRIES = (SIZE_MB << 20) // 10 // ENTRY_BYTES
ACTIVE_STRINGS = 1000
TTL_SECONDS = 30 * 86_400


class Texts:
    """Slices of one random text: cheap to make, and only slightly compressible."""

    def __init__(self) -> None:
        self._random = Random(0)
        self._pool = self._random.randbytes(8 << 20).hex().encode()

    def __call__(self, size: int) -> bytes:
        start = self._random.randrange(len(self._pool) - size)
        return self._pool[start : start + size]


def load(node: Production) -> None:
    text = Texts()
    with node.client(PATIENCE_SECONDS) as client:

        def send(commands: Iterator[Command]) -> None:
            errors = [reply for reply in client.pipeline(commands) if reply.startswith(b"-")]
            assert not errors, errors[0]

        node.insist("FT.CREATE", "items", "PREFIX", 1, "item:", "SCHEMA", "n", "NUMERIC")
        for first in range(0, ELEMENTS, BATCH):
            send(_elements(range(first, min(first + BATCH, ELEMENTS)), text))
        batches = itertools.count()
        while int(node.fields("memory")["used_memory"]) < (SIZE_MB << 20) * 9 // 10:
            send(_keys(next(batches), text))
    check(node)


def add_active_keys(node: Production) -> None:
    """Create the active stream, with a quarter of its entries pending."""
    text = Texts()
    node.insist("XGROUP", "CREATE", ACTIVE_STREAM, "g", 0, "MKSTREAM")
    with node.client(PATIENCE_SECONDS) as client:
        for first in range(0, ACTIVE_ENTRIES, BATCH):
            adds = [("XADD", ACTIVE_STREAM, "*", "f", text(ENTRY_BYTES)) for _ in range(BATCH)]
            read = "XREADGROUP", "GROUP", "g", first % 7, "COUNT", BATCH // 4
            client.pipeline([*adds, (*read, "STREAMS", ACTIVE_STREAM, ">")])


def activity(number: int) -> list[Command]:
    """Return the nth request of a writer that changes the active keys, but not their size."""
    entry = f"{number:0{ENTRY_BYTES}}"
    return [
        ("XADD", ACTIVE_STREAM, "MAXLEN", "~", ACTIVE_ENTRIES, "*", "f", entry),
        ("XREADGROUP", "GROUP", "g", number % 7, "COUNT", 1, "STREAMS", ACTIVE_STREAM, ">"),
        ("XAUTOCLAIM", ACTIVE_STREAM, "g", "cleaner", 0, 0, "COUNT", 2, "JUSTID"),
        ("SET", f"active:{number % ACTIVE_STRINGS}", number),
    ]


def check_and_remove_active_keys(node: Production) -> None:
    assert int(node.insist("XLEN", ACTIVE_STREAM)) >= ACTIVE_ENTRIES
    assert int(node.insist("XPENDING", ACTIVE_STREAM, "g")[0]) > 0
    node.insist("DEL", ACTIVE_STREAM, *(f"active:{n}" for n in range(ACTIVE_STRINGS)))


def check(node: Production) -> None:
    """Check the sizes of the large collections and of the search index.

    The index needs this check because data digests do not cover it.
    """
    for kind, command in LENGTHS.items():
        assert int(node.insist(command, f"large:{kind}")) == ELEMENTS
    (found,) = node.insist("FT.SEARCH", "items", "@n:[0 inf]", "LIMIT", 0, 0, "TIMEOUT", 0)
    assert int(found) == int(node.insist("GET", "item-count"))


def _elements(numbers: range, text: Texts) -> Iterator[Command]:
    members = [b"member:%d" % number for number in numbers]
    value = text(40)
    yield "HSET", "large:hash", *(word for member in members for word in (member, value))
    yield "SADD", "large:set", *members
    yield "ZADD", "large:zset", *(word for member in members for word in (member[-1:], member))
    yield "RPUSH", "large:list", *members
    yield "BF.MADD", "large:filter", *members
    script = "for n = ARGV[1], ARGV[2] do redis.call('XADD', KEYS[1], '1-' .. n, 'n', n) end"
    yield "EVAL", script, 1, "large:stream", numbers[0], numbers[-1]


def _keys(batch: int, text: Texts) -> Iterator[Command]:
    """Yield the commands for one batch of about 3,000 keys and 3 MB."""
    for size, count in ((50, 2000), (1500, 1000), (100_000, 5)):
        keys = (b"string:%d:%d:%d" % (size, batch, n) for n in range(count))
        yield "MSET", *(word for key in keys for word in (key, text(size)))
    if batch % 16 == 0:
        yield "SET", f"blob:{batch}", text(6 << 20)
    words = [text(24) for _ in range(200)]
    for n in range(20):
        name, some = f"{batch}:{n}", words[: 10 if n else 200]
        yield "SET", f"session:{name}", text(200), "EX", TTL_SECONDS
        yield "HSET", f"item:{name}", "n", n, *some
        yield "SADD", f"set:{name}", *some
        yield "RPUSH", f"list:{name}", *some
        yield "ZADD", f"zset:{name}", *itertools.chain(*enumerate(some))
        yield "JSON.SET", f"json:{name}", "$", json.dumps({"tags": [w.decode() for w in some]})
    yield "INCRBY", "item-count", 20
