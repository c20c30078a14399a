"""A small cache uses its container, and each remedy for a shortage costs it few keys."""

import contextlib
import itertools
import re
import time

import pytest

from tests.support.diagnosis import doctor
from tests.support.memory_peak import MemoryPeak
from tests.support.patience import until
from tests.support.replicas import OK, PROMPT, call, info
from tests.support.servers import Oracle
from tests.support.shardctl import as_json, shardctl

MB = 1 << 20
AUTO = "--maxmemory-auto", "yes", "--maxmemory-policy", "allkeys-lru"
NUMBERS = itertools.count()

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only"), pytest.mark.fresh_interpreter]


def start(own_server, limit_mb, *options, shards=1):
    extra = "--memory-limit", f"{limit_mb}mb", "--save", "", *PROMPT, *options
    return own_server(shards=shards, workers=1, extra=extra)


def megabytes(server, field="used_memory"):
    return int(info(server, "memory")[field]) / MB


def write(server, count, size, *options):
    with server.client(60) as client:
        commands = (("SET", next(NUMBERS), bytes(size), *options) for _ in range(count))
        assert set(client.pipeline(commands)) == {OK}


def fill(server, size):
    while info(server, "stats")["evicted_keys"] == "0":
        write(server, 2 * MB // size, size)


def join(primary):
    """Sync a replica beside some writes, and return the fewest megabytes that the keys had."""
    replica, sizes = Oracle("--replicaof", "127.0.0.1", str(primary.port)), []

    def is_synced():
        write(primary, 5, 1000)
        sizes.append(megabytes(primary))
        return info(replica)["master_link_status"] == "up"

    with contextlib.ExitStack() as stack:
        stack.callback(replica.kill)
        replica.start()
        until(is_synced, 60)
    assert info(primary, "stats")["sync_full"] == "1"
    return min(sizes)


def test_the_advice_follows_the_policy(own_server):
    server = start(own_server, 512, *AUTO)
    for setting, advice in (
        (("maxmemory-policy", "allkeys-lfu"), 329),
        (("appendonly", "yes"), 304),
        (("appendonly", "no"), 329),
        (("memory-protection", "no"), 304),
        (("memory-protection", "yes"), 329),
        (("maxmemory-policy", "volatile-lru"), 304),
        (("maxmemory-policy", "noeviction"), 304),
        (("cache-databases", "allkeys-lru 1"), 304),
    ):
        assert call(server, "CONFIG", "SET", *setting) == OK
        until(lambda advice=advice: megabytes(server, "maxmemory") == advice)


@pytest.mark.parametrize(("limit", "size", "lent"), [(256, 153, 40), (512, 329, 0)])
def test_a_full_plain_cache_saves_takes_a_replica_and_splits(own_server, limit, size, lent):
    """In a small container, the keys have the replicator's room until it starts."""
    server = start(own_server, limit, *AUTO)
    with MemoryPeak(server.pid) as memory:
        fill(server, 4000)
        assert megabytes(server) > size - 2
        assert not re.search(
            "RSS is|Memory is short|maxmemory is", shardctl(server, "doctor").stdout
        )
        assert call(server, "BGSAVE").startswith(b"+")
        until(lambda: write(server, 50, 4000) or info(server, "persistence")["rdb_saves"] == "1")
        assert megabytes(server) > size - 8
        assert join(server) > size - lent - 5
        assert shardctl(server, "shards", "add", 1).returncode == 0
        write(server, 50, 4000)
        assert megabytes(server) > size - lent - 25
        until(lambda: "RSS is" not in shardctl(server, "doctor").stdout, 10)
        assert memory.peak_bytes() < limit * MB


@pytest.mark.parametrize(("limit", "size", "after_split"), [(256, 128, 80), (400, 227, 177)])
def test_a_full_plain_cache_makes_room_for_the_aof_and_still_splits(
    own_server, limit, size, after_split
):
    server = start(own_server, limit, *AUTO)
    with MemoryPeak(server.pid) as memory:
        fill(server, 4000)
        assert call(server, "CONFIG", "SET", "appendonly", "yes") == OK
        until(lambda: write(server, 50, 4000) or megabytes(server) < size + 1)
        until(lambda: info(server, "persistence")["aof_rewrite_in_progress"] == "0")
        assert info(server, "persistence")["aof_last_bgrewrite_status"] == "ok"
        assert megabytes(server) > size - 4
        assert shardctl(server, "shards", "add", 1).returncode == 0
        write(server, 50, 4000)
        assert megabytes(server) > after_split
        assert memory.peak_bytes() < limit * MB


@pytest.mark.parametrize(("limit", "size"), [(290, 176), (360, 225)])
def test_a_full_plain_cache_upgrades_live(own_server, limit, size):
    server = start(own_server, limit, *AUTO, "--save", "3600 1")
    fill(server, 20_000)
    assert megabytes(server) > size - 2
    assert as_json(server, "upgrade", "--grace", 1)["state"] == "done"
    assert megabytes(server) > size - 60


def test_the_replica_of_a_full_plain_cache_upgrades_live(own_server):
    primary = start(own_server, 512, *AUTO)
    fill(primary, 20_000)
    following = "--replicaof", "127.0.0.1", str(primary.port)
    replica = start(own_server, 512, *AUTO, *following, "--save", "3600 1")
    until(lambda: info(replica)["master_link_status"] == "up", 60)
    assert megabytes(replica) > 320
    assert as_json(replica, "upgrade", "--grace", 1)["state"] == "done"
    until(lambda: call(replica, "DBSIZE") == call(primary, "DBSIZE"))


@pytest.mark.parametrize("shards", [1, 4])
def test_a_first_replica_costs_a_tight_cache_little(own_server, shards):
    tight = "--maxmemory", "384mb", "--maxmemory-policy", "allkeys-lru"
    server = start(own_server, 512, *tight, shards=shards)
    fill(server, 1000)
    assert join(server) >= 280


def test_a_first_replica_evicts_no_session_below_maxmemory(own_server):
    server = start(own_server, 256, "--maxmemory", "150mb", "--maxmemory-policy", "volatile-lru")
    write(server, 5000, 1000, "EX", 9000)
    while megabytes(server) < 142:
        write(server, 50, 20_000)
    join(server)
    assert info(server, "stats")["evicted_keys"] == "0"


@pytest.mark.parametrize("kept_mb", [72, 110])
def test_a_cache_beside_data_that_must_stay_makes_room(own_server, kept_mb):
    server = start(own_server, 256, "--maxmemory", "192mb", "--maxmemory-policy", "volatile-lru")
    with MemoryPeak(server.pid) as memory:
        while megabytes(server) < kept_mb:
            write(server, 50, 20_000)
        for _ in range(120):
            write(server, 50, 20_000, "EX", 9000)
            time.sleep(0.02)
        assert megabytes(server) > 130
        assert join(server) > max(kept_mb, 95)
        assert memory.peak_bytes() < 256 * MB


def doctor_on_maxmemory(server):
    report = doctor(server, "--sample", 0)
    texts = (one["what"] for one in report["findings"] + report["notes"] if one["name"] == "kernel")
    return " ".join(text for text in texts if "maxmemory" in text)


@pytest.mark.parametrize("limit_mb", [170, 256])
def test_doctor_accepts_the_automatic_maxmemory_of_a_replica(own_server, limit_mb):
    primary = start(own_server, limit_mb, *AUTO)
    replica = start(own_server, limit_mb, *AUTO, "--replicaof", "127.0.0.1", str(primary.port))
    until(lambda: info(replica)["master_link_status"] == "up")
    assert doctor_on_maxmemory(replica) == ""
    assert call(replica, "CONFIG", "SET", "maxmemory", "150mb") == OK
    assert doctor_on_maxmemory(replica).startswith(f"maxmemory is 150 MB with only {limit_mb} MB")


@pytest.mark.parametrize("limit_mb", [150, 256])
def test_doctor_notices_that_maxmemory_auto_is_off(own_server, limit_mb):
    assert doctor_on_maxmemory(start(own_server, limit_mb)).startswith("maxmemory is not set")
