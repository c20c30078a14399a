"""What a server does when its keys, and not its clients or copies, fill the container."""

import contextlib
import itertools
import random
import tempfile
import time

import pytest

from protocol.errors import CONTAINER_FULL
from tests.support.memory_peak import HEAP, MemoryPeak, charged_bytes
from tests.support.patience import until
from tests.support.replicas import await_sync, call, info
from tests.support.resp_client import encode
from tests.support.shardctl import shardctl

pytestmark = pytest.mark.long

LIMIT = 200 << 20
OK, REFUSED = b"+OK\r\n", b"-" + CONTAINER_FULL + b"\r\n"
VALUE = bytes(20_000)


def start(own_server, *options, shards=2, limit=LIMIT):
    extra = "--memory-limit", str(limit), "--save", "", *options
    return own_server(shards=shards, workers=1, extra=extra)


def fill(client, prefix="key"):
    """Write until the server refuses, and return the names that it took."""
    for first in itertools.count(0, 20):
        assert first * len(VALUE) < LIMIT
        names = [f"{prefix}:{number}" for number in range(first, first + 20)]
        if REFUSED in client.pipeline(("SET", name, VALUE) for name in names):
            return [f"{prefix}:{number}" for number in range(first)]


@pytest.mark.parametrize("shards", [1, 2])
def test_a_full_container_refuses_only_what_needs_memory(own_server, shards):
    server = start(own_server, shards=shards)
    with server.client() as client, MemoryPeak(server.pid) as memory:
        names = fill(client)
        assert LIMIT * 0.7 < memory.peak_bytes() < LIMIT
        for command in (
            ("SET", "a", 1),
            ("MSET", "a", 1, "b", 2),
            ("COPY", names[0], "b"),
            ("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "a"),
            ("EVAL", "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1)", 2, "a", "b"),
            ("EVAL", "#!lua\nreturn 1", 0),
        ):
            assert client.call(*command).startswith(REFUSED[:-2]), command
        assert client.pipeline([("MULTI",), ("INCR", "a"), ("EXEC",)])[1] == REFUSED
        assert client.call("EXISTS", "a", "b", names[0]) == b":1\r\n"
        assert (
            client.call("EVAL", "return #redis.call('GET', KEYS[1])", 1, names[0]) == b":20000\r\n"
        )
        fields = info(server, "memory")
        assert (fields["mem_pressure"], fields["mem_refusing_writes"]) == ("refuse", "1")
        assert info(server, "stats")["evicted_keys"] == "0"
        assert client.call("DEL", *names[: len(names) * 2 // 3]).startswith(b":")
        until(lambda: info(server, "memory")["mem_pressure"] == "ample")
        assert client.pipeline([("SET", "a", 1), ("MSET", "a", 1, "b", 2)]) == [OK, OK]
    until(lambda: "(level 3 of 4)" in server.log(1000))  # the router logs at its next tick
    log = server.log(1000)
    assert [log.count(f"(level {level} of 4)") for level in (1, 2, 3, 4)] == [1, 1, 1, 0]


def test_protection_can_be_switched_off_and_keys_above_the_limit_are_reported(own_server):
    server = start(own_server)
    with server.client() as client:
        fill(client)
        assert client.call("CONFIG", "SET", "memory-protection", "no") == OK
        until(lambda: client.call("SET", "a", 1) == OK)
        assert client.call("SETRANGE", "large", LIMIT * 3 // 4, "x").startswith(b":")
        assert client.call("CONFIG", "SET", "memory-protection", "yes") == OK
        until(lambda: "take more than memory-limit" in server.log())
        assert client.call("SET", "a", 2) == OK
        assert info(server, "memory")["mem_keys_exceed_limit"] == "1"


def test_neither_a_replica_nor_a_restart_refuses_data(own_server):
    primary = own_server(shards=2, workers=1, extra=("--repl-diskless-sync-delay", "0"))
    aof = "--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"  # it would skew the limit
    replica = start(own_server, *aof, "--replicaof", f"127.0.0.1 {primary.port}")
    await_sync(primary, replica)
    with primary.client() as client:
        for number in range(0, 6400, 20):
            if number == 6200:
                limit = charged_bytes(replica.pid) + (20 << 20)
                assert call(replica, "CONFIG", "SET", "memory-limit", limit) == OK
            pairs = ((f"key:{number + at}", VALUE) for at in range(20))
            assert client.call("MSET", *itertools.chain.from_iterable(pairs)) == OK
            client.call("WAIT", 1, 1000)
    await_sync(primary, replica)
    assert int(info(replica, "memory")["mem_pressure_level"]) >= 3
    with replica.client(60) as client:
        assert client.call("DBSIZE") == b":6400\r\n"
        assert client.call("REPLICAOF", "NO", "ONE") == OK
        assert client.call("SHARDIS", "RESTART", 1, "shard 0")[:1] != b"-"
        until(lambda: client.call("DBSIZE") == b":6400\r\n")


def test_a_cache_whose_values_grow_stays_within_the_limit(own_server):
    limit, rng = 256 << 20, random.Random(0)
    options = "--maxmemory", "130mb", "--maxmemory-policy", "allkeys-lru"
    server = start(own_server, *options, shards=1, limit=limit)
    with server.client(60) as client, MemoryPeak(server.pid) as memory:
        for count, low, high in (40_000, 1000, 10_000), (3000, 50_000, 150_000):
            for _ in range(count // 50):
                sizes = (rng.randint(low, high) for _ in range(50))
                replies = client.pipeline(
                    ("SET", rng.getrandbits(60), bytes(size)) for size in sizes
                )
                assert set(replies) <= {OK, REFUSED}
        assert memory.peak_bytes() < limit
        until(
            lambda: client.call("SET", "a", 1) == OK and memory.current_bytes() < limit - (24 << 20)
        )


def test_an_index_that_does_not_fit_is_built_once_there_is_room(own_server):
    server, rng = start(own_server, shards=1), random.Random(0)
    with server.client(60) as client, MemoryPeak(server.pid) as memory:
        assert client.call("FT.CREATE", "empty", "PREFIX", 1, "no:", "SCHEMA", "t", "TEXT") == OK
        for first in range(0, 4000, 100):
            texts = (" ".join(f"w{rng.getrandbits(40):x}" for _ in range(60)) for _ in range(100))
            client.pipeline(("HSET", f"doc:{first + n}", "t", text) for n, text in enumerate(texts))
        names = fill(client)
        client.call("DEL", *names[-600:])
        until(
            lambda: (
                client.call("FT.CREATE", "docs", "PREFIX", 1, "doc:", "SCHEMA", "t", "TEXT") == OK
            )
        )
        search = "FT.SEARCH", "docs", "*", "LIMIT", 0, 0, "TIMEOUT", 0
        assert client.call(*search).startswith(b"-OOM")
        assert memory.peak_bytes() < LIMIT
        client.call("DEL", *names)
        until(lambda: client.call(*search) == b"*1\r\n:4000\r\n")


@pytest.mark.parametrize(
    ("aof", "size", "count", "fits"),
    [
        ("yes", 20_000, 1520, True),
        ("yes", 20_000, 2400, False),
        ("no", 20_000, 2200, True),
        ("no", 20_000, 3600, False),
        ("yes", 200, 40_000, True),
        ("yes", 200, 90_000, False),  # for what each command takes beside its bytes
    ],
)
def test_a_cross_shard_block_is_refused_if_its_commit_cannot_fit(
    own_server, aof, size, count, fits
):
    server = start(own_server, "--appendonly", aof)
    with server.client(60) as client, MemoryPeak(server.pid) as memory:
        limit = memory.current_bytes() + (120 << 20)
        assert client.call("CONFIG", "SET", "memory-limit", limit) == OK
        writes = (("SET", f"key:{number}", bytes(size)) for number in range(count))
        reply = client.pipeline([("MULTI",), *writes, ("EXEC",)])[-1]
        if fits:
            assert reply == b"*%d\r\n" % count + OK * count
        else:
            assert reply.startswith(b"-EXECABORT")
            assert reply.endswith(REFUSED[1:])
            assert client.call("DBSIZE") == b":0\r\n"
        assert memory.peak_bytes() < limit


@pytest.mark.parametrize(
    ("policy", "maxmemory", "write", "count", "evicts"),
    [
        ("allkeys-lru", "32mb", "SET", 400, True),
        ("allkeys-lru", "32mb", "SET", 4000, True),  # more than fits
        ("allkeys-lru", "32mb", "SET", 150, False),  # too small to matter
        ("allkeys-lru", "32mb", "HDEL", 400, False),
        ("allkeys-lru", "64mb", "SET", 400, False),
        ("noeviction", "32mb", "SET", 400, False),
    ],
)
def test_a_full_cache_evicts_before_a_large_block(
    own_server, policy, maxmemory, write, count, evicts
):
    server = own_server(shards=1, workers=1, extra=("--maxmemory-policy", policy))
    old = [f"old:{number}" for number in range(1500)]
    with server.client(60) as client:
        client.pipeline(("SET", name, VALUE) for name in old)
        assert client.call("CONFIG", "SET", "maxmemory", maxmemory) == OK
        writes = ((write, number, VALUE) for number in range(count))
        reply = client.pipeline([("MULTI",), ("EXISTS", *old), *writes, ("EXEC",)])[-1]
    length, left, *replies = reply.split()
    assert (length, {*replies}) == (b"*%d" % (count + 1), {b"+OK" if write == "SET" else b":0"})
    evicted = len(old) - int(left[1:])
    assert 150 < evicted < min(count, 900) if evicts else evicted == 0


@pytest.mark.parametrize("keys", [["a"], ["a", "b"]], ids=["in a shard", "across shards"])
def test_the_garbage_of_a_finished_script_does_not_keep_memory_short(own_server, keys):
    script = """for _, key in ipairs(KEYS) do redis.call('get', key) end
    local texts = {} for n = 1, 400 do texts[n] = n .. string.rep('x', 100000) end return #texts"""
    server = start(own_server, limit=2 * LIMIT)
    with server.client(60) as client, MemoryPeak(server.pid, HEAP) as memory:
        before = memory.current_bytes()
        assert client.call("EVAL", script, len(keys), *keys) == b":400\r\n"
        assert int(info(server, "memory")["used_memory_lua"]) < 8 << 20
        until(lambda: memory.current_bytes() < before + (20 << 20))


def test_writes_resume_in_the_gaps_of_a_large_hash(own_server):
    server, value = start(own_server, shards=1), bytes(400)

    def add(client, fields):
        return client.call("HSET", "h", *(word for field in fields for word in (field, value)))

    with server.client() as client, MemoryPeak(server.pid) as memory:
        count = next(n for n in range(0, LIMIT, 500) if add(client, range(n, n + 500)) == REFUSED)
        for first in range(0, count, 500):
            assert client.call("HDEL", "h", *range(first, first + 500, 2)) == b":250\r\n"
        until(lambda: client.call("SET", "a", 1) == OK)
        for first in range(0, count // 2, 500):
            assert add(client, range(first, first + 500, 2)) == b":250\r\n"
        assert memory.peak_bytes() < LIMIT


def write_pages(client, count, prefix="page"):
    """Write so many values of 20 kB, and return how many were refused."""
    names = [f"{prefix}:{number}" for number in range(count)]
    batches = (names[first : first + 20] for first in range(0, count, 20))
    replies = [
        one for batch in batches for one in client.pipeline(("SET", x, VALUE) for x in batch)
    ]
    return len(replies) - replies.count(OK)


@pytest.mark.parametrize("shards", [1, 2])
def test_a_tight_cache_shrinks_and_keeps_its_protected_keys(own_server, shards):
    options = "--maxmemory", str(LIMIT - (20 << 20)), "--cache-databases", "allkeys-lru 1"
    server = start(own_server, *options, shards=shards)
    with server.client(60) as jobs, server.client(60) as cache, MemoryPeak(server.pid) as memory:
        cache.call("SELECT", 1)
        assert write_pages(cache, 10_000) <= 10
        assert write_pages(jobs, 2000, "job") <= 2
        assert jobs.call("DBSIZE") in (b":2000\r\n", b":1999\r\n", b":1998\r\n")
        assert memory.peak_bytes() < LIMIT
        fields = info(server, "memory")
        assert 50 << 20 < int(fields["maxmemory_effective"]) < LIMIT - (60 << 20)
        assert int(fields["maxmemory"]) == LIMIT - (20 << 20)
        assert fields["maxmemory_reduced_for"] == "maxmemory"
        assert fields["maxmemory"].encode() in jobs.call("CONFIG", "GET", "maxmemory")
        until(lambda: "The cache runs below maxmemory" in server.log(1000))
        assert "The cache is limited to" in shardctl(server, "doctor").stdout
        assert jobs.call("CONFIG", "SET", "memory-limit", "1gb") == OK
        until(lambda: info(server, "memory")["maxmemory_effective"] == fields["maxmemory"])


@pytest.mark.parametrize("request_", [("MONITOR",), ("PSYNC", "?", -1)], ids=["monitor", "replica"])
def test_a_slow_consumer_is_dropped_and_no_writer_refused(own_server, request_):
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:  # so that nothing can spill
        options = "--dir", directory, "--repl-diskless-sync-delay", "0"
        server = start(own_server, *options, shards=1)
        with server.client() as reader, server.client(60) as writer:
            reader.send(encode(*request_))
            reader.socket.recv(1)
            reader.socket.setblocking(False)
            for _ in range(1000):
                assert writer.pipeline([("SET", "key", b"x" * 20_000)] * 20) == [OK] * 20
                with contextlib.suppress(OSError):
                    reader.socket.recv(100_000)
                fields = info(server, "memory")
                if int(fields["mem_drops_clients"]) + int(fields["mem_drops_copies"]):
                    break
                time.sleep(0.01 * int(fields["mem_pressure_level"]))
            else:
                pytest.fail("the consumer was never dropped")
        server.kill()


@pytest.mark.parametrize("shards", [1, 2])
def test_a_long_script_that_stays_below_maxmemory_evicts_nothing(own_server, shards):
    script = """local value = string.rep('x', 1000000)
    for n = 1, 230 do redis.call('SET', KEYS[1] .. n, value) end
    local started = redis.call('TIME')[1] while redis.call('TIME')[1] - started < 2 do end"""
    options = "--maxmemory", "240mb", "--maxmemory-policy", "volatile-lru"
    server = start(own_server, *options, shards=shards, limit=512 << 20)
    with server.client(60) as client:
        client.pipeline(("SET", number, VALUE, "EX", 1000) for number in range(100))
        assert client.pipeline([("EVAL", script, 1, "{a}"), ("SET", "{a}", 1)])[1] == OK
        assert client.call("DBSIZE") == b":331\r\n"


@pytest.mark.parametrize(("shards", "keys"), [(1, 1700), (2, 1500)])
def test_a_long_block_costs_a_tight_cache_little_more_than_does_not_fit(own_server, shards, keys):
    options = "--maxmemory", "200mb", "--maxmemory-policy", "allkeys-lru"
    server = start(own_server, *options, shards=shards, limit=256 << 20)
    pause = "EVAL", "local stop = os.clock() + 0.7 while os.clock() < stop do end", 0
    with server.client(60) as client:
        client.pipeline(("SET", f"{{a}}{number}", bytes(100_000)) for number in range(100))
        writes = [("BITOP", "NOT", f"{{a}}{number}", "{a}0") for number in range(100, keys)]
        reply = client.pipeline([("MULTI",), *writes, pause, ("EXEC",)])[-1]
        assert reply.count(b":100000") == len(writes)
        time.sleep(1)
        assert int(client.call("DBSIZE")[1:]) > keys - 400
