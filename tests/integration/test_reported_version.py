"""Tests the `redis-version` directive, and Redis 7.4's smaller changes, such as new INFO fields."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable

import pytest

from tests.support.datasets import ask
from tests.support.patience import until
from tests.support.resp_client import RespClient
from tests.support.servers import Oracle, Server, ServerError, Shardis

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

CONSTANTS = "return {redis.REDIS_VERSION, tostring(redis.REDIS_VERSION_NUM)}"
READ = "return redis.pcall('XREAD', 'BLOCK', 0, 'STREAMS', KEYS[1], KEYS[2], '$', '$')"
EXPIRE_COMMANDS = "HEXPIRE", "HPEXPIRE", "HEXPIREAT", "HPEXPIREAT"


def check_version(server: Shardis, text: bytes, number: int) -> None:
    assert f"redis_version:{text.decode()}\r\n" in server.info("server")
    with server.client() as client:
        assert text in ask(client, "HELLO", 2)
        for keys in (["a"], ["a", "b"]):
            assert ask(client, "EVAL", CONSTANTS, len(keys), *keys) == [text, b"%d" % number]


def test_the_default_is_7_4(shardis: Shardis) -> None:
    check_version(shardis, b"7.4.0", 0x070400)
    with shardis.client() as client, shardis.client() as subscriber:
        for keys in ("aa", "ab"):
            assert client.call("EVAL", READ, 2, *keys) == b"$-1\r\n"
        assert client.call("EVAL", "return os.clock() > 0", 0) == b":1\r\n"
        ask(client, "HSETEX", "h", "EX", 999, "FIELDS", 2, "f", 1, "g", 2)
        ask(client, "WATCH", "a", "b")
        subscriber.call("SUBSCRIBE", "channel")
        assert b" watch=2 " in client.call("CLIENT", "INFO")
        lines = set(shardis.info().split())
        assert {"pubsub_clients:1", "watching_clients:1", "total_watched_keys:2"} <= lines
        assert "db0:keys=1,expires=0,avg_ttl=0,subexpiry=1" in lines


def test_an_older_version_keeps_its_formats(own_server: Callable[..., Shardis]) -> None:
    server = own_server(extra=("--redis-version", "7.2.6"))
    check_version(server, b"7.2.6", 0x070206)
    with server.client() as client:
        assert b"not allowed" in client.call("EVAL", "return redis.call('WAITAOF', 0, 0, 0)", 0)
        assert client.call("EVALSHA", evaluate_many(client, range(600), "a")[0], 0) == b":0\r\n"
        assert b"watch=" not in client.call("CLIENT", "INFO")
        assert not re.search(rb"muzzy|hashtable\.lut|rehashing", client.call("MEMORY", "STATS"))
        assert b"not allowed with BLOCK" in client.call("EVAL", READ, 2, "a", "a")


@pytest.mark.parametrize("name", EXPIRE_COMMANDS)
def test_field_ttl_commands_have_the_errors_of_7_4(shardis: Shardis, name: str) -> None:
    """The expected replies are those of Redis 7.4.7."""
    errors = {
        b"Mandatory argument FIELDS is missing or not at the right position": (
            "FIELD 1 f; NX FIELD 1 f; NX XX FIELDS 1 f; NX XX FIELDS; 1 f g"
        ),
        b"Parameter `numFields` should be greater than 0": "FIELDS 0 f; GT FIELDS x f",
        b"The `numfields` parameter must match the number of arguments": (
            "FIELDS 2 f; FIELDS 1 f g; LT FIELDS 1; FIELDS 9999999999 f; NX FIELDS 1 f XX"
        ),
    }
    with shardis.client() as client:
        for error, forms in errors.items():
            for form in forms.split(";"):
                assert client.call(name, "h", 9, *form.split()) == b"-ERR %b\r\n" % error, form
        for form in ("FIELDS 1 f NX", "NX NX FIELDS 1 f"):  # only Redis 8 accepts these
            assert client.call(name, "h", 9, *form.split()) == b"*1\r\n:-2\r\n"


@pytest.mark.parametrize(("version", "is_refused"), [("7.4.0", True), ("8.0.0", False)])
def test_setting_a_field_ttl_needs_memory_in_7_4(
    own_server: Callable[..., Shardis], version: str, is_refused: bool
) -> None:
    with own_server(extra=("--redis-version", version)).client() as client:
        ask(client, "HSET", "h", "f", 1)
        ask(client, "CONFIG", "SET", "maxmemory", 1)
        assert client.call("HSET", "h", "g", 1).startswith(b"-OOM")
        for name in EXPIRE_COMMANDS:
            assert (b"denyoom" in client.call("COMMAND", "INFO", name)) == is_refused
            reply = client.call(name, "h", 4_000_000_000, "FIELDS", 1, "none")
            assert reply.startswith(b"-OOM" if is_refused else b"*1\r\n:-2")
        assert client.call("HPERSIST", "h", "FIELDS", 1, "f") == b"*1\r\n:-1\r\n"


def test_history_reads_are_applied_but_not_counted_as_changes(shardis: Shardis) -> None:
    def changes() -> list[str]:
        return re.findall(r"rdb_changes_since_last_save:\d+", shardis.info("persistence"))

    read = "XREADGROUP", "GROUP", "g", "c", "STREAMS"
    script = "redis.call('EXISTS', unpack(KEYS)) return redis.call(unpack(ARGV))"
    with shardis.client() as client:
        for key in "ab":
            ask(client, "XADD", key, 1, "f", "v")
            ask(client, "XGROUP", "CREATE", key, "g", 0)
            ask(client, *read, key, ">")
        before = changes()
        ask(client, *read, "a", "b", 0, 0)
        client.pipeline([("MULTI",), (*read, "a", 0), (*read, "b", 0), ("EXEC",)])
        for key in "ab":
            ask(client, "EVAL", script, 2, "a", "b", *read, key, 0)
        ask(client, "EVAL", script, 2, "a", "b", *read, "a", "b", 0, 0)
        for key in "ab":
            assert client.call("XPENDING", key, "g", "-", "+", 1).endswith(b":5\r\n")
        assert changes() == before


def test_rehashing_is_reported(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=1)
    names = (
        "overhead.db.hashtable.lut",
        "overhead.db.hashtable.rehashing",
        "db.dict.rehashing.count",
    )

    def table_sizes() -> list[int]:
        """Return [size of all hash tables, size of those being rehashed, number of rehashes].

        The values come from MEMORY STATS. Sizes are in units of 4096 buckets.
        """
        flat = ask(client, "MEMORY", "STATS")
        tables, old, count = (int(flat[flat.index(name.encode()) + 1]) for name in names)
        return [tables // (8 * 4096), old // (8 * 4096), count]

    with server.client() as client:
        # The keys share one table. The last exceeds 3/4 of 4096 buckets, and starts a resize.
        client.pipeline([("SET", f"{{a}}{number}", 1) for number in range(3073)])
        until(lambda: table_sizes() == [3, 1, 1], 10)
        assert re.search(r"mem_overhead_db_hashtable_rehashing:3\d{4}\r", server.info("memory"))
        client.pipeline([("SET", f"{{a}}more{number}", 1) for number in range(100)])
        until(lambda: table_sizes() == [2, 0, 0], 10)
        assert "mem_overhead_db_hashtable_rehashing:0\r" in server.info("memory")
        assert "allocator_muzzy:0\r" in server.info("memory")
        assert b"allocator.muzzy\r\n:0\r\n" in client.call("MEMORY", "STATS")


def test_a_malformed_version_is_refused(own_server: Callable[..., Shardis]) -> None:
    with pytest.raises(ServerError, match=r"major\.minor\.patch"):
        own_server(extra=("--redis-version", "7.256.0"))


@pytest.mark.parametrize("when", ["before the sync", "after the sync"])
def test_field_ttls_with_a_replica_are_logged(
    when: str, own_server: Callable[..., Shardis], redis8: Oracle
) -> None:
    server = own_server(extra=("--repl-diskless-sync-delay", "0"))
    write = ("HSETEX", "h", "EX", 999, "FIELDS", 1, "f", 1)
    with server.client(60) as client, redis8.client(60) as replica:
        ask(client, *(write if when == "before the sync" else ("SET", "a", 1)))
        ask(replica, "REPLICAOF", "127.0.0.1", server.port)
        try:
            until(lambda: "master_link_status:up" in redis8.info("replication"), 60)
            if when == "after the sync":
                assert "field TTLs" not in server.log()
                ask(client, *write)
            until(lambda: "field TTLs" in server.log(), 10)
        finally:
            ask(replica, "REPLICAOF", "NO", "ONE")


def test_field_ttls_are_not_logged_for_a_backlog_without_replicas(
    own_server: Callable[..., Shardis], redis8: Oracle
) -> None:
    """The warning about replicating hash field TTLs is not logged until a replica is connected.

    It is logged only once, so it must not be used up while the server has a replication backlog but
    no replicas.
    """
    server = own_server(extra=("--repl-diskless-sync-delay", "0"))
    with server.client(60) as client, redis8.client(60) as replica:
        try:
            ask(replica, "REPLICAOF", "127.0.0.1", server.port)
            until(lambda: "master_link_status:up" in redis8.info("replication"), 60)
            ask(replica, "REPLICAOF", "NO", "ONE")
            until(lambda: "connected_slaves:0" in server.info("replication"), 10)
            ask(client, "HSETEX", "h", "EX", 999, "FIELDS", 1, "f", 1)
            ask(client, "HSETEX", "h", "PX", 500, "FIELDS", 1, "brief", 1)
            until(lambda: "expired_subkeys:1" in server.info("stats"), 10)  # cron has run
            assert "field TTLs" not in server.log()
            ask(replica, "REPLICAOF", "127.0.0.1", server.port)
            until(lambda: "field TTLs" in server.log(), 60)
        finally:
            ask(replica, "REPLICAOF", "NO", "ONE")


def test_closing_a_client_over_a_buffer_limit_is_counted(
    own_server: Callable[..., Shardis],
) -> None:
    limits = (
        "--client-query-buffer-limit",
        "1mb",
        "--client-output-buffer-limit",
        "normal 1mb 0 0",
    )
    server = own_server(extra=limits)
    with server.client() as client:
        ask(client, "SETRANGE", "a", 30 << 20, "x")
    for kind, call in (("output", ("GET", "a")), ("query", ("SET", "a", b"x" * (8 << 20)))):
        with server.client() as client, pytest.raises((OSError, EOFError)):
            client.call(*call)
        assert f"client_{kind}_buffer_limit_disconnections:1" in server.info("stats")


def test_sort_patterns_in_the_same_slot_work_in_cluster_mode(
    own_server: Callable[..., Shardis],
) -> None:
    with own_server(extra=("--cluster-enabled", "yes")).node(1).client() as client:
        ask(client, "RPUSH", "{a}list", 1, 2)
        ask(client, "MSET", "{a}1", 9, "{a}2", 8)
        found = ask(client, "SORT", "{a}list", "BY", "{a}*", "GET", "#", "GET", "{a}*")
        assert found == [b"2", b"8", b"1", b"9"]
        for pattern in ("{b}*", "*{a}", "{a*}", "{}{a}*"):
            assert client.call("SORT", "{a}list", "BY", pattern) == (
                b"-ERR BY option of SORT denied in Cluster mode when keys formed by the pattern "
                b"may be in different slots.\r\n"
            )


def test_a_library_can_read_valkeys_constants(shardis: Shardis, valkey9: Oracle) -> None:
    library = """#!lua name=lib
        if server.SERVER_NAME == 'valkey' and server.VALKEY_VERSION_NUM >= 0x080000 then
            server.register_function('f', function() return #server.VALKEY_VERSION end)
        end"""
    for server in (shardis, valkey9):
        with server.client() as client:
            ask(client, "FUNCTION", "LOAD", "REPLACE", library)
            assert client.call("FCALL", "f", 0) == b":5\r\n"
            ask(client, "FUNCTION", "FLUSH")


def evaluate_many(client: RespClient, numbers: range, *keys: str) -> list[str]:
    scripts = [f"return {number}" for number in numbers]
    client.pipeline([("EVAL", script, len(keys), *keys) for script in scripts])
    return [hashlib.sha1(script.encode()).hexdigest() for script in scripts]


@pytest.mark.parametrize("keys", [("a",), ("a", "b")])
def test_scripts_of_eval_are_evicted_as_in_redis(shardis: Shardis, keys: tuple[str, ...]) -> None:
    def run(server: Server) -> list[object]:
        with server.client() as client:
            client.pipeline([("SCRIPT", "FLUSH"), ("CONFIG", "RESETSTAT")])
            loaded = ask(client, "SCRIPT", "LOAD", "return 'loaded'")
            digests = evaluate_many(client, range(500), *keys)
            ask(client, "EVALSHA", digests[0], len(keys), *keys)
            evaluate_many(client, range(1, 2), *keys)
            ask(client, "SCRIPT", "EXISTS", digests[2])  # does not count as a use
            evaluate_many(client, range(500, 503), *keys)
            seen = [ask(client, "SCRIPT", "EXISTS", loaded, *digests[:7])]
            seen.append(client.call("EVALSHA", digests[2], len(keys), *keys)[:9])
            seen.append(re.findall(r"(?:evicted|cached)_scripts:\d+", server.info()))
            ask(client, "CONFIG", "RESETSTAT")
            return [*seen, "evicted_scripts:0" in server.info()]

    oracle = Oracle(release="redis8").start()
    try:
        assert run(shardis) == run(oracle)
    finally:
        oracle.kill()


@pytest.mark.parametrize("shards", [1, 2])
def test_scripts_can_call_waitaof(own_server: Callable[..., Shardis], shards: int) -> None:
    script = "redis.call('SET', 'a', 1) return redis.pcall('WAITAOF', ARGV[1], 1, 0)"
    server = own_server(shards=shards, extra=("--appendonly", "yes"))
    with server.client() as client:
        assert ask(client, "EVAL", script, 0, 1) == [b"1", b"0"]
        assert b"out of range" in client.call("EVAL", script, 0, 2)
        ask(client, "CONFIG", "SET", "appendonly", "no")
        assert ask(client, "EVAL", script, 0, 0) == [b"0", b"0"]
        assert b"appendonly is disabled" in client.call("EVAL", script, 0, 1)
