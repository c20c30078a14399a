"""shardis as the replica of a real Redis, and of a scripted primary that misbehaves."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from contextlib import closing, suppress
from random import Random
from typing import Any

import pytest

from protocol.settings.json_rules import rules_of_redis
from tests.support import certificates, newest_rdb
from tests.support.patience import until
from tests.support.rdb_writer import sealed
from tests.support.replica_writes import cross_shard_writes
from tests.support.replicas import OK, PATIENCE_SECONDS, call, crash, info, running
from tests.support.resp_client import ReplySplitter, RespClient, bulk, encode, parse
from tests.support.servers import Oracle, Server, Shardis, free_port

pytestmark = pytest.mark.extended

REPLID = "a" * 40
LIBRARY = (
    "#!lua name=lib\nredis.register_function{function_name='get', flags={'no-writes'},"
    " callback=function(keys) return redis.call('get', keys[1]) end}"
)
DEFAULTS = (
    *("repl-diskless-load", "disabled", "replica-read-only", "yes", "maxmemory", 0),
    *("maxmemory-policy", "noeviction"),
    *("replica-serve-stale-data", "yes", "masterauth", "", "masteruser", "", "repl-timeout", 60),
    *("notify-keyspace-events", "", "replica-announce-ip", "", "replica-announce-port", 0),
    *("replica-ignore-maxmemory", "yes", "key-load-delay", 0, "tls-replication", "no"),
    *("rdb-version-check", "strict"),
)
load_modes = pytest.mark.parametrize("mode", ["disabled", "swapdb"])


def configure(server: Server, *pairs: Any) -> None:
    assert call(server, "CONFIG", "SET", *pairs) == OK


def follow(replica: Server, primary: Server) -> None:
    assert call(replica, "REPLICAOF", "127.0.0.1", primary.port) == OK
    catch_up(replica, primary)


def promote(server: Server) -> None:
    until(lambda: call(server, "REPLICAOF", "NO", "ONE") == OK)


def catch_up(replica: Server, primary: Server) -> None:
    def is_level() -> bool:
        ours, theirs = info(replica), info(primary)
        assert "master_link_stopped" not in ours, ours["master_link_error"]
        same = all(ours[name] == theirs[name] for name in ("master_replid", "master_repl_offset"))
        return same and ours["master_link_status"] == "up"

    until(is_level)


def assert_same(replica: Server, primary: Server) -> None:
    catch_up(replica, primary)
    assert call(replica, "DEBUG", "DIGEST") == call(primary, "DEBUG", "DIGEST")


def write(primary: Server, seed: int, count: int = 500) -> None:
    with primary.client(PATIENCE_SECONDS) as client:
        client.pipeline(cross_shard_writes(Random(seed), count))


def start_primary(*options: str, release: str = "redis72") -> Oracle:
    server = Oracle("--repl-diskless-sync-delay", "0", "--hz", "100", *options, release=release)
    server.start()
    call(server, "DEBUG", "SET-ACTIVE-EXPIRE", 0)
    return server


@pytest.fixture
def primary() -> Iterator[Oracle]:
    server = start_primary()
    yield server
    server.kill()


@pytest.fixture(scope="module")
def shared_replica() -> Iterator[Shardis]:
    with running("--appendonly", "yes", shards=3) as server:
        yield server


@pytest.fixture
def replica(shared_replica: Shardis) -> Iterator[Shardis]:
    yield shared_replica
    print(shared_replica.log(60))
    configure(shared_replica, *DEFAULTS)
    promote(shared_replica)
    until(lambda: call(shared_replica, "FLUSHALL") == OK)


class ScriptedPrimary:
    """A fake primary that answers the replication handshake. The test sends everything else."""

    def __init__(self, replica: Server) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.listener.settimeout(PATIENCE_SECONDS)
        self.link = socket.socket()
        assert call(replica, "REPLICAOF", *self.listener.getsockname()) == OK

    def accept(self, version_reply: bytes = OK) -> list[bytes]:
        """Accept a replica, answer its handshake, and return the arguments of its PSYNC."""
        self.link.close()
        self.link = self.listener.accept()[0]
        self.link.settimeout(PATIENCE_SECONDS)
        requests = ReplySplitter()
        while data := self.link.recv(4096):
            requests.feed(data)
            while request := requests.take():
                name, *args = (node.value for node in parse(request).value)
                if name == b"PSYNC":
                    return args
                self.link.sendall(version_reply if args[:1] == [b"version"] else OK)
        raise ConnectionError

    def full_sync(self, rdb: bytes, missing: int = 0) -> None:
        self.accept()
        head = b"\n+FULLRESYNC %b 0\r\n\n$%d\r\n" % (REPLID.encode(), len(rdb))
        self.link.sendall(head + rdb[: len(rdb) - missing])

    def close(self) -> None:
        self.link.close()
        self.listener.close()


@pytest.fixture
def scripted(replica: Shardis) -> Iterator[ScriptedPrimary]:
    assert call(replica, "SET", "k", "old") == OK
    with closing(ScriptedPrimary(replica)) as server:
        yield server
        promote(replica)  # before another test can get the port


def rdb_with(records: bytes = b"") -> bytes:
    return sealed(b"REDIS0011\x00\x01k\x03new" + records + b"\xff")


def stop_reason(replica: Server) -> str:
    until(lambda: "master_link_stopped" in info(replica))
    fields = info(replica)
    assert fields["master_link_status"] == "down"
    assert fields["master_link_error"] in replica.log()
    return fields["master_link_error"]


@pytest.mark.parametrize(
    ("mode", "diskless"), [("disabled", "yes"), ("swapdb", "no"), ("on-empty-db", "yes")]
)
def test_sync_stream_and_aof_match_redis(replica, primary, mode: str, diskless: str) -> None:
    configure(replica, "repl-diskless-load", mode)
    configure(primary, "repl-diskless-sync", diskless)
    if mode != "on-empty-db":
        call(replica, "SET", "stale", 1)
    write(primary, 1)
    call(primary, "SET", "large", Random(0).randbytes(5 << 20 if mode == "swapdb" else 1 << 17))
    call(primary, "FUNCTION", "LOAD", LIBRARY)
    follow(replica, primary)
    assert_same(replica, primary)
    call(primary, "RENAME", "large", "a")
    call(primary, "COPY", "a", "b")
    assert_same(replica, primary)
    write(primary, 2)
    with primary.client(PATIENCE_SECONDS) as client:
        assert client.pipeline([("SET", "a", 1), ("WAIT", 1, 0)]) == [OK, b":1\r\n"]
        assert call(replica, "FCALL", "get", 1, "a") == bulk(b"1")
        assert client.call("WAITAOF", 0, 1, 0) == b"*2\r\n:0\r\n:1\r\n"
    assert_same(replica, primary)
    assert call(replica, "DEBUG", "LOADAOF") == OK
    assert call(replica, "DEBUG", "DIGEST") == call(primary, "DEBUG", "DIGEST")


@pytest.mark.parametrize("release", ["redis8", "valkey9"])
def test_newer_primaries_work_with_field_ttls(replica, release: str) -> None:
    primary = start_primary(release=release)
    try:
        call(primary, "HSETEX", "loaded", "EX", 1000, "FIELDS", 1, "f", "v")
        follow(replica, primary)
        call(primary, "HSETEX", "streamed", "EX", 1000, "FIELDS", 1, "f", "v")
        call(primary, "MSETEX", 3, "a", 1, "b", 2, "c", 3, "NX", "EX", 1000)
        catch_up(replica, primary)
        reads = [("HPEXPIRETIME", key, "FIELDS", 1, "f") for key in ("loaded", "streamed")]
        for read in [*reads, ("MGET", *"abc"), ("PEXPIRETIME", "c")]:
            assert call(replica, *read) == call(primary, *read)
        call(primary, "FLUSHALL")
        write(primary, 3)
        assert_same(replica, primary)
    finally:
        primary.kill()


def test_credentials_and_the_announced_address_reach_the_primary(replica, primary) -> None:
    call(primary, "ACL", "SETUSER", "copy", "on", ">secret", "+psync", "+replconf", "+ping")
    configure(replica, "masteruser", "copy", "masterauth", "wrong")
    configure(replica, "replica-announce-ip", "replica.example", "replica-announce-port", 7)
    call(replica, "REPLICAOF", "127.0.0.1", primary.port)
    until(lambda: "WRONGPASS" in info(replica).get("master_link_error", ""))
    configure(replica, "masterauth", "secret")
    catch_up(replica, primary)
    assert info(primary)["slave0"].startswith("ip=replica.example,port=7,")
    assert b"user=copy" in call(primary, "CLIENT", "LIST", "TYPE", "replica")


@pytest.mark.parametrize("ttl", [(), ("EX", 1000)], ids=["persistent", "volatile"])
def test_randomkey_finds_the_only_live_key(replica, primary, ttl) -> None:
    follow(replica, primary)
    call(primary, "EVAL", "for i = 1, 500 do redis.call('SET', i, 1, 'PX', 1) end", 0)
    call(primary, "SET", "live", 1, *ttl)
    catch_up(replica, primary)
    until(lambda: call(replica, "KEYS", "*") == b"*1\r\n" + bulk(b"live"))
    assert call(replica, "DBSIZE") == b":501\r\n"
    assert {call(replica, "RANDOMKEY") for _ in range(30)} == {bulk(b"live")}


def test_only_the_primary_expires_and_evicts(replica, primary) -> None:
    call(primary, "SET", "loaded", 5, "PX", 1)
    configure(replica, "maxmemory", 1, "maxmemory-policy", "allkeys-lru")
    follow(replica, primary)
    call(primary, "SET", "streamed", 5, "PX", 1)
    catch_up(replica, primary)
    until(lambda: call(replica, "EXISTS", "loaded", "streamed") == b":0\r\n")
    assert call(replica, "GET", "streamed") == bulk(None)
    assert call(replica, "RANDOMKEY") in (bulk(b"loaded"), bulk(b"streamed"))
    assert b"loaded" not in call(replica, "SCAN", 0, "COUNT", 100)
    assert call(replica, "DBSIZE") == b":2\r\n"
    call(primary, "GET", "loaded")
    assert_same(replica, primary)
    configure(replica, "replica-ignore-maxmemory", "no")
    until(lambda: call(replica, "DBSIZE") == b":0\r\n")


def test_a_writable_replica_expires_its_own_keys(replica, primary) -> None:
    call(primary, "SET", "theirs", 5, "PX", 1)
    configure(replica, "replica-read-only", "no")
    follow(replica, primary)
    assert call(replica, "SET", "ours", 1, "PX", 50) == OK
    until(lambda: call(replica, "DBSIZE") == b":1\r\n")
    assert call(replica, "INCR", "theirs") == b":1\r\n"
    call(replica, "SET", "list", "not a list")
    call(primary, "RPUSH", "list", 1)
    for server in (replica, primary):
        assert call(server, "FUNCTION", "LOAD", LIBRARY) == bulk(b"lib")
    catch_up(replica, primary)
    assert "== CRITICAL ==" in replica.log()


@pytest.mark.parametrize("serves_stale", ["yes", "no"])
def test_refusals_are_those_of_a_redis_replica(replica, primary, serves_stale: str) -> None:
    commands: list[tuple[Any, ...]] = [("SET", "a", 1), ("GET", "a"), ("PING",), ("PUBLISH", 1, 2)]
    commands += [("MULTI",), ("MSET", "a", 1, "b", 2), ("EXEC",)]
    for flags in (None, "", "no-writes", "no-writes,allow-stale"):
        shebang = "" if flags is None else f"#!lua flags={flags}\n"
        for body in ("1", "redis.call('mget', 'a', 'b')", "redis.call('set', 'a', 1)"):
            script = f"{shebang}return {body}"
            commands += [("EVAL", script, 0), ("EVAL", script, 2, "a", "b")]
    commands += [("MULTI",), ("EVAL", "#!lua\nreturn 1", 0), ("EXEC",)]
    replies = []
    with socket.create_server(("127.0.0.1", 0)) as silent:
        for server in (replica, primary):
            configure(server, "replica-serve-stale-data", serves_stale)
            assert call(server, "REPLICAOF", *silent.getsockname()) == OK
            with server.client(PATIENCE_SECONDS) as client:
                replies.append([(command, client.call(*command)) for command in commands])
            promote(server)
    assert replies[0] == replies[1]


def test_a_demotion_aborts_a_queued_script_that_declares_writes(replica, primary) -> None:
    with replica.client(PATIENCE_SECONDS) as client:
        assert client.pipeline([("MULTI",), ("EVAL", "#!lua\nreturn 1", 0)])[1] == b"+QUEUED\r\n"
        follow(replica, primary)
        assert client.call("EXEC").startswith(b"-EXECABORT Transaction discarded because of: READ")


def test_a_consumer_group_keeps_counting_the_entries_read(replica, primary) -> None:
    follow(replica, primary)
    with primary.client(PATIENCE_SECONDS) as client:
        client.pipeline([("XADD", "s", number, "f", "v") for number in range(1, 12)])
        client.call("XGROUP", "CREATE", "s", "g", 0)
        read = "XREADGROUP", "GROUP", "g", "c", "COUNT", 2, "STREAMS", "s", ">"
        skip = "XCLAIM", "s", "g", "c", 0, 6, "FORCE", "JUSTID", "LASTID", 6
        for command in (read, read, skip, ("XDEL", "s", 8), read, read):
            client.call(*command)
            catch_up(replica, primary)
            assert call(replica, "XINFO", "GROUPS", "s") == client.call("XINFO", "GROUPS", "s")


def read_until(client: RespClient, text: bytes) -> bytes:
    seen = b""
    while text not in seen:
        seen += client.read_reply()
    return seen


def test_clients_of_the_replica_observe_the_stream(replica, primary) -> None:
    configure(replica, "notify-keyspace-events", "KA")
    follow(replica, primary)
    call(replica, "CONFIG", "RESETSTAT")
    with (
        replica.client(PATIENCE_SECONDS) as subscriber,
        replica.client(PATIENCE_SECONDS) as blocked,
        replica.client(PATIENCE_SECONDS) as monitor,
        replica.client(PATIENCE_SECONDS, resp=3) as watcher,
        primary.client(PATIENCE_SECONDS) as writer,
    ):
        subscriber.call("PSUBSCRIBE", "*")
        watcher.pipeline([("CLIENT", "TRACKING", "ON"), ("WATCH", "b"), ("GET", "c")])
        blocked.send(encode("XREAD", "BLOCK", 0, "STREAMS", "x", 0))
        until(lambda: info(replica, "clients")["blocked_clients"] == "1")
        monitor.call("MONITOR")
        writes = [("MSET", "a", 1, "b", 2), ("RENAME", "a", "c"), ("XADD", "x", "1-1", "f", "v")]
        writer.pipeline([("MULTI",), *writes, ("EXEC",)])
        assert b"1-1" in blocked.read_reply()
        assert b"invalidate" in watcher.read_reply()
        assert watcher.pipeline([("MULTI",), ("EXEC",)])[1] == b"_\r\n"
        read_until(subscriber, b"__keyspace@0__:c\r\n$9\r\nrename_to")
        writer.call("PUBLISH", "news", "hello")
        read_until(subscriber, b"hello")
        assert b':%d] "RENAME" "a" "c"' % primary.port in read_until(monitor, b"hello")
    for name in (b"mset", b"rename", b"xadd", b"publish"):
        until(lambda name=name: b"_%b:calls=1," % name in call(replica, "INFO", "commandstats"))
    assert "cmdstat_set" not in info(replica, "commandstats")


def resize_state(server: Server) -> dict[str, Any]:
    return json.loads(parse(call(server, "SHARDIS", "SHARDS")).value)


def test_resharding_needs_no_resync(replica, primary) -> None:
    follow(replica, primary)
    for shards in (4, 3):
        configure(replica, "shards", shards)
        for seed in range(20):
            write(primary, seed, 50)
            catch_up(replica, primary)
        until(lambda: not resize_state(replica)["changing"])
        assert resize_state(replica).items() >= {"shards": shards, "error": ""}.items()
        assert_same(replica, primary)
    assert info(primary, "stats")["sync_full"] == "1"


@load_modes
@pytest.mark.parametrize(
    ("rdb", "reason"),
    [
        (rdb_with()[:-8] + b"checksum", "RDB CRC error"),
        (rdb_with()[:-12], "Unexpected EOF"),
        (rdb_with(b"\x63\x01x\x01y"), "type 99"),
        (rdb_with(b"\x10\x01h\x03bad"), "type 16"),
        (rdb_with(b"\xf5\x03bad"), "Failed loading library"),
    ],
    ids=["checksum", "truncated", "type", "value", "function"],
)
def test_a_bad_rdb_stops_the_link_and_keeps_the_data(replica, scripted, mode, rdb, reason) -> None:
    configure(replica, "repl-diskless-load", mode)
    scripted.full_sync(rdb)
    assert reason in stop_reason(replica)
    assert call(replica, "GET", "k") == bulk(b"old")


def test_only_a_reader_of_all_keys_sees_the_key_that_stopped_the_link(replica, scripted) -> None:
    scripted.full_sync(rdb_with(b"\x10\x06hidden\x03bad"))
    assert "hidden" in stop_reason(replica)
    with replica.client() as client:
        client.call("ACL", "SETUSER", "metrics", "on", ">secret", "+info")
        assert client.call("AUTH", "metrics", "secret") == b"+OK\r\n"
        for sections in (), ("replication",), ("everything",):
            reply = client.call("INFO", *sections)
            assert b"master_link_error:Bad data" in reply
            assert b"hidden" not in reply


def test_swapdb_serves_the_old_data_until_a_load_succeeds(replica, scripted) -> None:
    configure(replica, "repl-diskless-load", "swapdb")
    scripted.full_sync(rdb_with())
    until(lambda: info(replica)["master_link_status"] == "up")
    rdb = rdb_with(b"\x00\x01x\x01y")
    scripted.full_sync(rdb, missing=5)
    until(lambda: info(replica, "persistence")["async_loading"] == "1")
    assert call(replica, "KEYS", "*") == encode("k")
    scripted.full_sync(rdb)
    until(lambda: call(replica, "MGET", "k", "x") == encode("new", "y"))


def test_clients_get_loading_while_the_file_is_loaded(replica, scripted) -> None:
    configure(replica, "key-load-delay", 100_000)
    scripted.full_sync(rdb_with(b"".join(b"\x00\x04%04d\x01v" % n for n in range(5000))))
    until(lambda: call(replica, "GET", "k").startswith(b"-LOADING"))
    assert info(replica, "persistence")["loading"] == "1"
    configure(replica, "key-load-delay", 0)
    until(lambda: call(replica, "DBSIZE") == b":5001\r\n")


@pytest.mark.parametrize(
    ("bad", "reason"),
    [(("XY.ADD", "k"), "unknown command 'XY.ADD'"), (("SET", "k", 1, "NEW"), "syntax error")],
)
def test_a_command_that_is_not_understood_stops_the_link(replica, scripted, bad, reason) -> None:
    scripted.full_sync(rdb_with())
    scripted.link.sendall(encode("APPEND", "k", "er") + encode(*bad) + encode("DEL", "k"))
    assert reason in stop_reason(replica)
    assert call(replica, "GET", "k") == bulk(b"newer")


@pytest.mark.parametrize("bad", [("SET", "b", 1, "NEW"), ("RESTORE", "b", 0, "bad", "REPLACE")])
def test_a_transaction_with_a_failing_command_is_rolled_back(replica, scripted, bad) -> None:
    good = "RESTORE", "b", 0, parse(call(replica, "DUMP", "k")).value, "REPLACE"
    scripted.full_sync(rdb_with())
    for command in (good, bad):
        block = [("MULTI",), ("INCR", "a"), command, ("INCR", "c"), ("EXEC",)]
        scripted.link.sendall(b"".join(encode(*args) for args in block))
    assert "failed" in stop_reason(replica)
    assert call(replica, "MGET", *"abc") == encode(1, "old", 1)


def test_a_round_that_cannot_be_rolled_back_damages_the_replica(replica, scripted) -> None:
    scripted.full_sync(rdb_with())
    for option in ("KEEPTTL", "NEW"):
        block = [("MULTI",), ("INCR", "a"), ("SET", "b", 1, option), ("EXEC",)]
        scripted.link.sendall(b"".join(encode(*args) for args in block))
    assert "syntax error" in stop_reason(replica)
    assert call(replica, "GET", "a").startswith(b"-DAMAGED")
    assert info(replica)["damaged"] == "1"
    assert call(replica, "REPLICAOF", *scripted.listener.getsockname()) == OK
    scripted.full_sync(rdb_with())
    until(lambda: call(replica, "GET", "k") == bulk(b"new"))


def test_a_timeout_resumes_before_the_incomplete_transaction(replica, scripted) -> None:
    scripted.full_sync(rdb_with())
    select, begun = encode("SELECT", 2), encode("MULTI") + encode("INCR", "n")
    scripted.link.sendall(select + begun)
    until(lambda: info(replica)["slave_read_repl_offset"] == str(len(select + begun)))
    configure(replica, "repl-timeout", 1)
    until(lambda: "MASTER timeout" in replica.log(200))
    configure(replica, "repl-timeout", 60)
    request = None
    while request is None:
        with suppress(ConnectionError):  # an attempt that began with the short timeout
            request = scripted.accept()
    assert request == [REPLID.encode(), b"%d" % (len(select) + 1)]
    scripted.link.sendall(b"+CONTINUE\r\n" + begun + encode("EXEC"))
    with replica.client(PATIENCE_SECONDS) as client:
        client.call("SELECT", 2)
        until(lambda: client.call("GET", "n") == bulk(b"1"))


@pytest.mark.distributed
@load_modes
@pytest.mark.parametrize("victim", ["shard0", "replicator"])
def test_a_crash_during_the_load_leads_to_another_sync(own_server, primary, mode, victim) -> None:
    replica = own_server(extra=("--appendonly", "yes", "--key-load-delay", "100000"))
    configure(replica, "repl-diskless-load", mode)
    call(primary, "DEBUG", "POPULATE", 5000)
    call(replica, "REPLICAOF", "127.0.0.1", primary.port)
    until(lambda: "Loading DB in memory" in replica.log())
    crash(replica, victim)
    configure(replica, "key-load-delay", 0)
    until(lambda: int(info(primary, "stats")["sync_full"]) > 1)
    assert_same(replica, primary)


@pytest.mark.distributed
@load_modes
@pytest.mark.parametrize("aof", ["yes", "no"])
def test_a_shutdown_during_the_load_keeps_the_files(own_server, primary, tmp_path, mode, aof):
    options = ("--dir", str(tmp_path), "--appendonly", aof, "--save", "3600 1")
    replica = own_server(extra=options)
    call(replica, "SET", "k", "old")
    call(replica, "SAVE")
    configure(replica, "repl-diskless-load", mode, "key-load-delay", 100_000)
    call(primary, "DEBUG", "POPULATE", 5000)
    call(replica, "REPLICAOF", "127.0.0.1", primary.port)
    until(lambda: "Loading DB in memory" in replica.log())
    replica.stop()
    restarted = own_server(extra=options)
    until(lambda: call(restarted, "GET", "k") == bulk(b"old"))


def test_the_link_can_use_mutual_tls(replica) -> None:
    files, port = certificates.certificates(), free_port()
    options = (*certificates.server_options(), "--tls-auth-clients", "yes")
    primary = start_primary("--tls-port", str(port), *options)
    try:
        call(primary, "SET", "k", "v")
        configure(replica, "tls-cert-file", files.client_crt, "tls-key-file", files.client_key)
        configure(replica, "tls-ca-cert-file", files.other_crt, "tls-replication", "yes")
        call(replica, "REPLICAOF", "127.0.0.1", port)
        until(lambda: "CERTIFICATE_VERIFY_FAILED" in info(replica).get("master_link_error", ""))
        configure(replica, "tls-ca-cert-file", files.ca_crt)
        assert_same(replica, primary)
    finally:
        primary.kill()


def test_the_password_stays_out_of_info_and_the_log(replica) -> None:
    primary = start_primary("--rename-command", "AUTH", "LOGIN")
    try:
        configure(replica, "masterauth", "hunter2")
        call(replica, "REPLICAOF", "127.0.0.1", primary.port)
        error = until(lambda: info(replica).get("master_link_error"))
        assert error.startswith("Unable to AUTH")
        assert "hunter2" not in error + replica.log()
    finally:
        primary.kill()


def test_a_chained_replica_follows_the_json_rules_of_redis(replica, scripted) -> None:
    chain = ("--replicaof", "127.0.0.1", str(replica.port))
    configure(replica, "repl-diskless-sync-delay", 0)
    scripted.full_sync(rdb_with())
    with running(*chain, shards=1) as last:
        until(lambda: call(last, "GET", "k") == bulk(b"new"))
        scripted.accept(version_reply=b"+OK json-rules=%d\r\n" % rules_of_redis(80600))
        scripted.link.sendall(b"+CONTINUE\r\n" + encode("JSON.SET", "j", "$", '{"a":1,"b":[1]}'))
        scripted.link.sendall(encode("JSON.NUMINCRBY", "j", "$.*[?(@>0)]", 1) + encode("DEL", "k"))
        until(lambda: call(last, "EXISTS", "k") == b":0\r\n")
        assert call(last, "JSON.GET", "j") == bulk(b'{"a":2,"b":[2]}')


@load_modes
def test_templated_hashes_arrive_by_full_sync_and_by_the_stream(
    replica: Shardis, scripted: ScriptedPrimary, mode: str
) -> None:
    configure(replica, "repl-diskless-load", mode)
    scripted.full_sync(newest_rdb.hashes(17, 60))
    unsealed = newest_rdb.payload(17, *newest_rdb.templated(9)[0])[:-8] + bytes(8)
    scripted.link.sendall(encode("RESTORE", "h60", 0, unsealed, "REPLACE"))
    until(lambda: call(replica, "DBSIZE") == b":61\r\n")
    expected = encode(*newest_rdb.VALUES)
    assert {call(replica, "HMGET", f"h{n}", *newest_rdb.FIELDS) for n in range(61)} == {expected}


@load_modes
def test_a_future_rdb_version_stops_the_link_until_the_check_is_relaxed(
    replica: Shardis, scripted: ScriptedPrimary, mode: str
) -> None:
    configure(replica, "repl-diskless-load", mode)
    scripted.full_sync(rdb := newest_rdb.file(18, newest_rdb.string(b"k", b"new")))
    assert "rdb-version-check relaxed" in stop_reason(replica)
    configure(replica, "rdb-version-check", "relaxed")
    promote(replica)
    assert call(replica, "REPLICAOF", *scripted.listener.getsockname()) == OK
    scripted.full_sync(rdb)
    until(lambda: call(replica, "GET", "k") == bulk(b"new"))
