"""A start on data that exceeds the memory limit evicts what it may, or exits with the cause."""

from __future__ import annotations

import re
import struct
from random import Random

import pytest

from tests.support.durable import LOGGED, ours, started
from tests.support.memory_peak import MemoryPeak
from tests.support.newest_rdb import EXPIRY, WRITER, file
from tests.support.patience import until
from tests.support.replicas import PROMPT, await_sync, call, info, running
from tests.support.resp_client import encode
from tests.support.servers import ServerError
from tests.support.shardctl import shardctl

pytestmark = [pytest.mark.extended, pytest.mark.safety, pytest.mark.fresh_interpreter]

MB = 1 << 20
LIMIT = "--memory-limit", "256mb", "--maxmemory", "200mb"
CACHE = *LIMIT, "--maxmemory-policy", "allkeys-lru"
VOLATILE = *LIMIT, "--maxmemory-policy", "volatile-lru"
VALUE = b"v" * 2000
KEYS = 110_000
"""Together they take about 220 MB."""


def write_snapshot(path, keys=KEYS, label=lambda n: b"", head=b""):
    value = WRITER.length(len(VALUE)) + VALUE
    path.write_bytes(file(11, head, *(label(n) + b"\0\6%06d" % n + value for n in range(keys))))


def size(server):
    return int(call(server, "DBSIZE")[1:])


def count(server, numbers):
    return int(call(server, "EXISTS", *(b"%06d" % n for n in numbers))[1:])


@pytest.mark.parametrize(("shards", "options"), [(1, ()), (2, ()), (1, LOGGED)])
def test_a_full_cache_keeps_the_recently_used_keys_that_fit(tmp_path, shards, options):
    def idle(n):
        return b"\xf8" + WRITER.length(5000 if n % 10 else 0)

    write_snapshot(tmp_path / "dump.rdb", label=idle)
    server = ours(tmp_path, *CACHE, *options, shards=shards, workers=1)
    try:
        with MemoryPeak(server.start(wait=False).pid) as peak:
            until(lambda: "Ready" in server.log() or server.ended, 60)
        assert peak.peak_bytes() < 256 * MB, peak.moment
        assert not server.ended, server.log()
        reports = re.findall(r"Left out (\d+) evictable.*Kept (\d+) keys", server.log(1000))
        left_out, kept = (sum(map(int, column)) for column in zip(*reports, strict=True))
        assert (left_out + kept, kept > KEYS // 2) == (KEYS, True)
        assert count(server, range(0, KEYS, 10)) > KEYS // 10 * 0.95
        assert call(server, "SET", "new", VALUE) == b"+OK\r\n"
    finally:
        server.kill()


def test_only_the_keys_with_a_ttl_go_under_a_volatile_policy(tmp_path):
    write_snapshot(tmp_path / "dump.rdb", label=lambda n: EXPIRY * (n < KEYS * 0.6))
    with started(ours(tmp_path, *VOLATILE, workers=1)) as server:
        assert "Left out" in server.log(1000)
        assert count(server, range(int(KEYS * 0.6), KEYS)) == KEYS * 0.4


@pytest.mark.parametrize(
    ("options", "keys"),
    [(CACHE, KEYS * 0.65), (LIMIT, KEYS * 0.8), ((*LIMIT, "--memory-protection", "no"), KEYS)],
    ids=["cache", "above the cache's size", "unprotected"],
)
def test_data_that_fits_loads_whole(tmp_path, options, keys):
    write_snapshot(tmp_path / "dump.rdb", int(keys))
    with started(ours(tmp_path, *options, workers=1)) as server:
        assert size(server) == keys


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        (LIMIT, "do not allow evicting"),
        (VOLATILE, "do not allow evicting"),
        ((*CACHE, "--maxmemory", "0"), "do not allow evicting"),
        ((*CACHE, "--replicaof", "127.0.0.1", "0"), "a replica must keep all keys"),
    ],
    ids=["noeviction", "a few sessions", "no maxmemory", "replica"],
)
def test_keys_that_must_stay_end_the_start_with_the_cause(tmp_path, options, cause):
    write_snapshot(path := tmp_path / "dump.rdb", label=lambda n: EXPIRY * (n % 50 == 0))
    before = path.stat()
    server = ours(tmp_path, *options, "--save", "1 1", workers=1)
    with pytest.raises(ServerError, match=f"limit of 256 MB, and .*{cause}"), started(server):
        pass
    assert (path.stat().st_ino, path.stat().st_size) == (before.st_ino, before.st_size)


@pytest.mark.parametrize("shards", [1, 2])
def test_nothing_is_left_out_of_an_aof(tmp_path, shards):
    commands = (encode("SET", b"%06d" % n, VALUE) for n in range(KEYS))
    (tmp_path / "appendonly.aof").write_bytes(b"".join(commands))
    server = ours(tmp_path, *CACHE, *LOGGED, shards=shards, workers=1)
    with pytest.raises(ServerError, match="left out of an AOF"), started(server):
        pass
    with started(ours(tmp_path, *LOGGED, shards=shards, workers=1)) as server:
        assert size(server) == KEYS


@pytest.mark.parametrize("shards", [1, 2])
def test_the_gaps_that_an_aof_leaves_do_not_end_the_start(tmp_path, shards):
    """A cache of 120 MB evicts its small values at random, to make room for larger ones."""
    small = [b"%06d" % n for n in range(220_000)]
    commands = [encode("SET", key, VALUE[:500]) for key in small]
    Random(1).shuffle(small)
    for n in range(4500):
        commands += encode("DEL", *small[n * 37 : n * 37 + 37]), encode("SET", n, VALUE * 10)
    (tmp_path / "appendonly.aof").write_bytes(b"".join(commands))
    with started(ours(tmp_path, *CACHE, *LOGGED, shards=shards, workers=1)) as server:
        assert size(server) == len(small) - 4500 * 36
        with MemoryPeak(server.pid) as peak:
            assert shardctl(server, "restart", "shard", 0).returncode == 0
            assert size(server) == len(small) - 4500 * 36
        assert peak.peak_bytes() < 256 * MB, peak.moment


@pytest.mark.parametrize("members", [253, 1000])
def test_sorted_sets_take_no_more_memory_to_load_than_they_keep(tmp_path, members):
    times = reversed(range(1_700_000_000_000, 1_700_000_000_000 + members * 977, 977))
    items = (WRITER.length(113) + b"%-113d" % at + struct.pack("<d", at) for at in times)
    keys, rest = 500_000 // members, WRITER.length(members) + b"".join(items)
    (tmp_path / "dump.rdb").write_bytes(file(11, *(b"\5\6%06d" % n + rest for n in range(keys))))
    peaks = []
    for name in "empty.rdb", "dump.rdb":
        with started(ours(tmp_path, "--dbfilename", name, workers=1)) as server:
            with MemoryPeak(server.pid) as peak:
                used = int(info(server, "memory")["used_memory"])
            peaks.append(peak.peak_bytes() - used * 1.1)
    assert used > 60 * MB
    assert peaks[1] < peaks[0] + 2 * MB


def test_a_replica_that_resumes_loses_the_same_keys(tmp_path):
    fields = {b"repl-stream-db": b"0", b"repl-id": b"a" * 40, b"repl-offset": b"100"}
    head = b"".join(b"\xfa" + WRITER.strings(pair) for pair in fields.items())
    write_snapshot(tmp_path / "dump.rdb", head=head)
    primary = ours(tmp_path, *CACHE, *PROMPT, "--repl-backlog-size", "8mb", workers=1)
    (copy := tmp_path / "replica").mkdir()
    (copy / "dump.rdb").hardlink_to(tmp_path / "dump.rdb")
    following = "--dir", str(copy), "--replicaof", "127.0.0.1", str(primary.port)
    with started(primary), running(*following, shards=1) as replica:
        await_sync(primary, replica)
        assert size(replica) < KEYS
        assert info(primary, "stats")["sync_full"] == "0"
