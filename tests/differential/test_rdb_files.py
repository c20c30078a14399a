"""Redis loads our RDB files, and we load Redis's. DEBUG DIGEST verifies the data.

With Redis 7.0, three kinds of keys are left out. It cannot load our listpack sets or our streams,
and it computes a different digest for sorted sets with fractional or huge scores.
"""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from struct import pack

import pytest

from persistence.files.crc64 import checksum
from protocol.replies import elements
from shards.inspect.digest_parts import fold
from tests.differential.grammar import Draw
from tests.property.test_snapshots import random_commands, write_something
from tests.support.servers import Oracle, oracle_predates
from tests.support.shard import Shard
from tests.support.snapshots import digest, load, save

SEEDS = range(4)
SOON_MS = 3_600_000

Call = Callable[..., bytes]


def folded(shard: Shard) -> bytes:
    """Return the DEBUG DIGEST reply for a server that has only this shard."""
    values = [item.partition(b"\r\n")[2][:-2] for item in elements(digest(shard)) or []]
    found = fold({number: value for number, value in enumerate(values) if value})
    return b"+" + found.hex().encode() + b"\r\n"


def as_version_10(data: bytes) -> bytes:
    data = b"REDIS0010" + data[9:-8]
    return data + pack("<Q", checksum(data))


def drop_what_is_new(call: Call, keys: list[bytes]) -> None:
    """Delete the keys that Redis 7.0 cannot load, or for which it computes a different digest."""
    for key in keys:
        kind = call("TYPE", key)
        if kind == b"+zset\r\n":
            scores = (elements(call("ZRANGE", key, "0", "-1", "WITHSCORES")) or [])[1::2]
            new = any(re.search(rb"[.e]|\d{16}", score.split(b"\r\n")[1]) for score in scores)
        else:
            new = kind == b"+stream\r\n" or (
                kind == b"+set\r\n" and b"listpack" in call("OBJECT", "ENCODING", key)
            )
        if new:
            call("DEL", key)


@pytest.mark.parametrize("seed", SEEDS)
def test_redis_server_loads_what_we_write(seed: int) -> None:
    shard = Shard()
    shard.now_ms = int(time.time() * 1000)
    write_something(shard, Draw(seed), 500)
    oracle = Oracle()
    old = oracle_predates(7, 2)
    for database in range(2):

        def call(*args: str | bytes, database: int = database) -> bytes:
            return shard.call(*args, database=database)

        keys = list(shard.keyspace.keys(database))
        for key in keys:
            if 0 <= (shard.keyspace.expire_ms(database, key) or 0) < shard.now_ms + SOON_MS:
                call("DEL", key)
        if old:
            drop_what_is_new(call, keys)
    data = save(shard.keyspace)
    path = Path(oracle.directory) / "dump.rdb"
    path.write_bytes(as_version_10(data) if old else data)
    try:
        checker = Path(oracle.binary).with_name("redis-check-rdb")
        checked = subprocess.run([checker, path], capture_output=True, text=True, check=False)
        assert checked.returncode == 0, checked.stdout
        oracle.start()
        with oracle.client() as client:
            assert client.call("DEBUG", "DIGEST") == folded(shard), oracle.log()
    finally:
        oracle.kill()


@pytest.mark.parametrize("seed", SEEDS)
def test_we_load_what_redis_server_writes(seed: int) -> None:
    oracle = Oracle()
    oracle.start()
    try:
        draw = Draw(seed)
        with oracle.client() as client:
            for args in random_commands(draw, 500):
                client.call("SELECT", str(draw.randrange(2)))
                client.call(*args)
            for database in ("0", "1"):
                client.call("SELECT", database)
                if oracle_predates(7, 2):
                    keys = [
                        item.split(b"\r\n", 1)[1][:-2]
                        for item in elements(client.call("KEYS", "*")) or []
                    ]
                    drop_what_is_new(client.call, keys)
            wanted = client.call("DEBUG", "DIGEST")
            assert client.call("SAVE") == b"+OK\r\n"
        data = (Path(oracle.directory) / "dump.rdb").read_bytes()
        assert folded(load(data)) == wanted
    finally:
        oracle.kill()
