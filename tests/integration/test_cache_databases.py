"""Density policies, `cache-databases` and `maxmemory-auto` on running servers."""

import subprocess
import sys

import pytest

from actors.system.footprint import advised_maxmemory
from tests.support.patience import until
from tests.support.replicas import await_sync, follow, info, restart
from tests.support.servers import ROOT, Configuration, free_port
from tests.support.shardctl import shardctl

pytestmark = pytest.mark.long

MB = 1 << 20
OK, VALUE = b"+OK\r\n", bytes(4000)
CACHE = "--maxmemory", "20mb", "--cache-databases", "allkeys-density 1"


def write(server, database, prefix, count, *options):
    """Return the distinct replies."""
    with server.client(60) as client:
        client.call("SELECT", database)
        return {
            reply
            for first in range(0, count, 100)
            for reply in client.pipeline(
                ("SET", f"{prefix}{number}", VALUE, *options)
                for number in range(first, first + 100)
            )
        }


def sizes(server):
    keyspace = info(server, "keyspace")
    return [int(keyspace.get(f"db{n}", "keys=0,").split(",")[0][5:]) for n in (0, 1)]


def memory(server, field):
    return int(info(server, "memory")[field])


def setting(server, name):
    with server.client() as client:
        return client.call("CONFIG", "GET", name).split(b"\r\n")[-2].decode()


@pytest.mark.parametrize("shards", [1, 4])
@pytest.mark.parametrize("policy", ["allkeys-density", "volatile-density", "allkeys-lfu"])
def test_the_cache_gives_way_to_protected_keys_until_none_of_it_is_left(own_server, shards, policy):
    server = own_server(shards=shards, extra=(*CACHE[:3], f"{policy} 1"))
    assert write(server, 1, "page", 10_000, "EX", 1000) == {OK}
    assert write(server, 0, "{one shard}job", 3600, "EX", 1000) == {OK}
    assert write(server, 1, "later", 5000, "EX", 1000) == {OK}
    assert sizes(server)[0] == 3600
    assert info(server, "memory")["maxmemory_policy"] == "noeviction"
    until(lambda: 13 * MB < memory(server, "mem_protected") < 17 * MB)
    until(lambda: 3 * MB < memory(server, "mem_cached") < 7 * MB)
    assert {reply[:4] for reply in write(server, 0, "more", 3000)} == {b"+OK\r", b"-OOM"}
    until(lambda: sizes(server)[1] == 0)
    with server.client() as client:
        assert client.call("EXISTS", *(f"{{one shard}}job{n}" for n in range(3600))) == b":3600\r\n"


def test_protected_keys_survive_a_split_a_restart_and_a_promotion(own_server):
    options = *CACHE, "--appendonly", "yes", "--repl-diskless-sync-delay", "0"
    primary, replica = (own_server(shards=1, extra=options) for _ in range(2))
    follow(replica, primary)
    assert write(primary, 0, "job", 1000) | write(primary, 1, "page", 10_000) == {OK}
    assert shardctl(primary, "shards", "add", 2).returncode == 0
    assert write(primary, 1, "after the split", 10_000) == {OK}
    await_sync(primary, replica)
    with replica.client() as client:
        assert client.call("REPLICAOF", "NO", "ONE") == OK
    restart(replica)
    for server in primary, replica:
        assert write(server, 1, "at last", 10_000) == {OK}
        assert sizes(server)[0] == 1000
        until(lambda server=server: memory(server, "mem_cached") < 17 * MB)


def test_a_script_that_swaps_and_rolls_back_exposes_no_protected_key(own_server):
    server = own_server(extra=(*CACHE, "--script-time-limit", "300"))
    assert write(server, 0, "job", 2000) | write(server, 1, "page", 6000) == {OK}
    script = """
        redis.call('SWAPDB', 0, 1)
        for n = 1, 500 do redis.call('SET', n, ARGV[1]) end
        while true do end
    """
    with server.client(60) as client:
        assert b"rolled back" in client.call("EVAL", script, 0, VALUE)
    assert write(server, 1, "later", 6000) == {OK}
    assert sizes(server)[0] == 2000


def test_eviction_starts_and_ends_with_the_directive(own_server):
    server = own_server()
    assert write(server, 1, "page", 5000) == {OK}
    with server.client() as client:
        assert client.call("CONFIG", "SET", "maxmemory", "10mb") == OK
        assert client.call("SET", "a", 1).startswith(b"-OOM")
        assert client.call("CONFIG", "SET", "cache-databases", "ALLKEYS-LRU 2 1 1") == OK
        assert setting(server, "cache-databases") == "allkeys-lru 1 2"
        until(lambda: sizes(server)[1] < 2600)
        assert client.call("CONFIG", "SET", "cache-databases", "") == OK
    assert any(reply.startswith(b"-OOM") for reply in write(server, 1, "later", 500))


def test_uses_follow_their_keys_to_another_shard(own_server):
    options = "--maxmemory-policy", "allkeys-density", "--maxmemory-samples", "20"
    server, hot = own_server(shards=1, extra=options), [f"hot{n}" for n in range(500)]
    assert write(server, 0, "hot", 500) == {OK}
    with server.client() as client:
        for _ in range(5):
            client.call("TOUCH", *hot)
            until(lambda: client.call("OBJECT", "IDLETIME", hot[-1]) != b":0\r\n")
        assert write(server, 0, "cold", 2000) == {OK}
        assert shardctl(server, "shards", "add", 3).returncode == 0
        until(lambda: int(client.call("OBJECT", "IDLETIME", "cold1999")[1:]) >= 2)
        assert client.call("CONFIG", "SET", "maxmemory", "6mb") == OK
        until(lambda: sizes(server)[0] < 1500)
        assert int(client.call("EXISTS", *hot)[1:]) > 490


@pytest.mark.parametrize(
    ("pairs", "error"),
    [
        (("cache-databases", "allkeys-dense 1"), b"must be one of"),
        (("cache-databases", "noeviction 1"), b"must be one of"),
        (("cache-databases", "allkeys-lru"), b"database numbers must follow"),
        (("cache-databases", "allkeys-lru 1,2"), b"database numbers must follow"),
        (("cache-databases", "allkeys-lru -1"), b"database numbers must follow"),
        (("cache-databases", "allkeys-lru 16"), b"the last one is 15"),
        (("cache-databases", "allkeys-lru " + "9" * 5000), b"out of range"),
        (("maxmemory-policy", "allkeys-lru"), b"requires maxmemory-policy noeviction"),
        (("maxmemory-auto", "yes", "maxmemory", "0", "memory-limit", "100mb"), b"no room for data"),
    ],
)
def test_a_bad_setting_changes_nothing(server_pool, pairs, error):
    server = server_pool.get(Configuration(extra=CACHE))
    with server.client() as client:
        before = sorted(client.call("CONFIG", "GET", "*").split(b"\r\n"))
        assert error in client.call("CONFIG", "SET", "hz", 20, *pairs)
        assert sorted(client.call("CONFIG", "GET", "*").split(b"\r\n")) == before


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("--cache-databases allkeys-lru 1 --maxmemory-policy allkeys-lru", "requires maxmemory-"),
        ("--cache-databases allkeys-lru 4 --databases 4", "the last one is 3"),
        ("--cache-databases allkeys-lru 0 --cluster-enabled yes", "not allowed in cluster mode"),
        ("--maxmemory-auto yes --memory-limit 96mb", "the server can need 96 MB"),
    ],
)
def test_a_bad_combination_does_not_start(tmp_path, options, error):
    command = sys.executable, "-m", "router.main", "--port", str(free_port()), "--dir", tmp_path
    done = subprocess.run(
        [*command, *options.split()], cwd=ROOT, capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 1
    assert error in done.stdout + done.stderr


def test_maxmemory_follows_the_limit_and_the_shape_unless_it_is_set(own_server):
    options = "--maxmemory-auto", "yes", "--memory-limit", "300mb", *CACHE[2:]
    server = own_server(shards=1, workers=1, extra=options)

    def await_advice(megabytes, shards):
        advice = advised_maxmemory(megabytes * MB, 1, shards)
        until(lambda: setting(server, "maxmemory") == str(advice))
        assert memory(server, "maxmemory") == advice
        return advice

    await_advice(300, 1)
    assert write(server, 0, "job", 500) | write(server, 1, "page", 15_000) == {OK}
    with server.client(60) as client:
        assert client.call("CONFIG", "SET", "memory-limit", "200mb") == OK
        advice = await_advice(200, 1)
        until(lambda: memory(server, "used_memory") < advice * 1.01)
        assert client.call("CONFIG", "SET", "memory-limit", "512mb") == OK
        assert shardctl(server, "shards", "add", 1).returncode == 0
        await_advice(512, 2)
        assert client.call("CONFIG", "SET", "maxmemory", "100mb", "memory-limit", "400mb") == OK
        assert (memory(server, "maxmemory"), memory(server, "maxmemory_auto")) == (100 * MB, 0)
        assert client.call("CONFIG", "SET", "maxmemory", "0") == OK
        await_advice(400, 2)
        assert client.call("CONFIG", "SET", "maxmemory-auto", "no") == OK
        assert memory(server, "maxmemory") == 0
    assert sizes(server)[0] == 500


@pytest.mark.parametrize("policy", ["allkeys-density", "volatile-density"])
def test_an_index_and_sessions_in_a_protected_database_are_no_cache(own_server, policy):
    server = own_server(shards=1, workers=1, extra=(*CACHE[:3], f"{policy} 1"))
    assert write(server, 0, "session", 1000, "EX", 999) | write(server, 1, "page", 500) == {OK}
    with server.client(60) as client:
        client.call("FT.CREATE", "words", "PREFIX", 1, "doc", "SCHEMA", "text", "TEXT")
        texts = (" ".join(f"w{n}x{word}" for word in range(50)) for n in range(500))
        client.pipeline(("HSET", f"doc{n}", "text", text) for n, text in enumerate(texts))
        assert write(server, 1, "brief", 100, "EX", 999) == {OK}
        cached = (600 if policy == "allkeys-density" else 100) * len(VALUE)
        until(lambda: cached <= memory(server, "mem_cached") < cached * 1.05 + MB / 2)
        free = 20 * MB - memory(server, "mem_protected")
        assert client.call("CMS.INITBYDIM", "sketch", (free + MB) // 4, 1).startswith(b"-OOM")
        assert client.call("CMS.INITBYDIM", "sketch", (free - MB) // 4, 1) == OK


def test_more_processes_may_take_room_from_the_cache_but_not_from_protected_data(own_server):
    options = "--maxmemory-auto", "yes", "--memory-limit", "179mb", *CACHE[2:]
    server = own_server(shards=1, workers=1, extra=options)
    assert advised_maxmemory(179 * MB, 1, 2) < 30 * MB < advised_maxmemory(179 * MB, 2, 1)
    assert write(server, 0, "job", 8000) | write(server, 1, "page", 8000) == {OK}
    with server.client(60) as client:
        for change in ("shards", 2), ("io-workers", 4):
            assert b"MB of data cannot be evicted" in client.call("CONFIG", "SET", *change)
        assert client.call("CONFIG", "SET", "io-workers", 2) == OK
        assert client.call("RPUSH", "queue", "job") == b":1\r\n"


def test_a_promotion_does_not_change_an_automatic_maxmemory(own_server):
    options = "--maxmemory-auto", "yes", "--memory-limit", "240mb"
    server = own_server(
        shards=1, workers=1, extra=(*options, "--replicaof", f"127.0.0.1 {free_port()}")
    )
    assert memory(server, "maxmemory") == advised_maxmemory(240 * MB, 1, 1)


def test_a_migration_warns_of_a_cache_database_and_refuses_too_much_elsewhere(own_server):
    source = own_server(shards=1, workers=1, extra=("--repl-diskless-sync-delay", "0"))
    target = own_server(shards=1, workers=1, extra=CACHE)
    assert write(source, 1, "order", 6000) == {OK}
    command = "migrate", "--from", f"127.0.0.1:{source.port}"
    done = shardctl(target, *command, "--check")
    assert "will evict about" in done.stdout
    assert "cache-databases is '' on the source" in done.stdout
    assert write(source, 0, "order", 6000) == {OK}
    done = shardctl(target, *command, "--yes")
    assert done.returncode == 1
    assert "that the target cannot evict" in done.stdout + done.stderr


def test_a_replica_knows_how_much_its_promotion_could_evict(own_server):
    extra = "--maxmemory", "100mb", "--maxmemory-policy", "volatile-lru"
    primary = own_server(shards=1, workers=1, extra=("--repl-diskless-sync-delay", "0"))
    replica = own_server(shards=2, workers=1, extra=extra)
    assert write(primary, 0, "order", 4000) == write(primary, 0, "page", 500, "EX", 9000) == {OK}
    follow(replica, primary)
    until(lambda: memory(replica, "mem_cached") == pytest.approx(500 * len(VALUE), rel=0.1), 10)
