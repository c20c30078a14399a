"""Where Redis 7.2 and 7.4 differ, shardis behaves like the one set by `redis-version`.

The tests use Redis 8 as the reference for 7.4.
"""

from __future__ import annotations

from itertools import product

import pytest

from tests.support.replicas import await_sync, call, follow
from tests.support.resp_client import parse
from tests.support.servers import Configuration, Oracle

pytestmark = pytest.mark.long


@pytest.fixture(params=["7.2", "default"])
def servers(request, server_pool):
    extra = ("--redis-version", "7.2.6") if request.param == "7.2" else ()
    ours = server_pool.get(Configuration(extra=extra))
    ours.flush()
    return ours, request.getfixturevalue("oracle" if extra else "redis8")


def assert_same(servers, commands):
    with servers[0].client() as ours, servers[1].client() as theirs:
        replies = zip(commands, ours.pipeline(commands), theirs.pipeline(commands), strict=True)
        assert [one for one in replies if one[1] != one[2]] == []


def test_bit_ranges(servers):
    commands = [("SET", "string", "abc"), ("RPUSH", "list", "a")]
    for key, count in product(("string", "list", "none"), range(5)):
        for rest in product((-1, -2, "x", "BIT"), repeat=count):
            commands.append(("BITPOS", key, 1, *rest))
            if count != 1:  # that is Valkey's form
                commands.append(("BITCOUNT", key, *rest))
    assert_same(servers, commands)


def test_cursors_counts_and_messages(servers):
    cursors = "", " ", " 0", "\t+0", "-1", "-0", " -1", "-01", "\0", "0 ", -(2**63), -(2**63) - 1
    commands = [(name, "none", one) for name in ("HSCAN", "SSCAN", "ZSCAN") for one in cursors]
    commands += [("SCAN", cursor) for cursor in cursors]
    commands += ("SADD", "s", 1), ("SSCAN", "s", 0, "NOVALUES"), ("SCAN", 0, "NOVALUES")
    commands += ("LREM", "l", -(2**63), "a"), ("LREM", "l", 1 - 2**63, "a")
    assert_same(servers, [*commands, ("EVAL", "redis.log(9, 'x')", 0)])


def test_command_metadata(servers):
    commands = [("COMMAND", "INFO", name) for name in ("WAIT", "WAITAOF", "SINTERSTORE")]
    commands += [("ACL", "SETUSER", "u", "+@blocking"), ("ACL", "DRYRUN", "u", "WAIT", 0, 0)]
    assert_same(servers, [*commands, ("ACL", "DELUSER", "u")])


def test_user_names_in_the_slow_log(servers):
    logged = []
    for server in servers:
        with server.client() as client:
            client.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
            client.pipeline([("ACL", "GETUSER", "a"), ("ACL", "DELUSER", "a", "b")])
            entries = parse(client.call("SLOWLOG", "GET", 2)).value
            client.call("CONFIG", "SET", "slowlog-log-slower-than", 10000)
            logged.append([[arg.value for arg in entry.value[3].value] for entry in entries])
    assert logged[0] == logged[1]


def test_a_subscriber_that_revokes_its_own_channel_gets_the_reply(shardis):
    with shardis.client() as admin, shardis.client() as client:
        admin.call("ACL", "SETUSER", "u", "on", "nopass", "&news", "+@all")
        client.pipeline([("HELLO", 3, "AUTH", "u", "x"), ("SUBSCRIBE", "news")])
        assert client.call("ACL", "SETUSER", "u", "resetchannels") == b"+OK\r\n"
        assert client.read_to_end() == b""
        admin.call("ACL", "DELUSER", "u")


def test_transactions_when_memory_is_full(servers):
    lines = ["MSET a 1 b 2 c 3", "CONFIG SET maxmemory-policy noeviction maxmemory 1"]
    for block in ("GET a", "GET a;GET b;PING", "MGET a b;DBSIZE", "DEL a;DEL b", "GET c;SET a 1"):
        lines += "MULTI", *block.split(";"), "EXEC"
    commands = [line.split() for line in lines]
    for keys, args in product(("a", "ab"), ("'GET', 'c'", "'SET', 'a', 1")):
        script = "EVAL", f"return redis.pcall({args})", len(keys), *keys
        commands += ["MULTI"], script, ["EXEC"]
    assert_same(servers, [*commands, ["CONFIG", "SET", "maxmemory", 0]])


def test_acl_load_keeps_the_clients_of_remaining_users(tmp_path, own_server):
    path = tmp_path / "users.acl"
    names = "same", "changed", "removed"
    path.write_text("".join(f"user {name} on nopass ~* &* +@all\n" for name in names))
    server = own_server(extra=("--aclfile", str(path)))
    with (
        server.client() as same,
        server.client() as changed,
        server.client() as removed,
        server.client() as subscriber,
    ):
        for client, name in zip((same, changed, removed), names, strict=True):
            client.call("AUTH", name, "x")
        subscriber.pipeline([("AUTH", "changed", "x"), ("SUBSCRIBE", "news")])
        path.write_text("user same on nopass ~* &* +@all\nuser changed on nopass ~a +@all\n")
        assert same.pipeline([("ACL", "LOAD"), ("GET", "b")]) == [b"+OK\r\n", b"$-1\r\n"]
        assert changed.call("GET", "b").startswith(b"-NOPERM")
        assert removed.read_to_end() == subscriber.read_to_end() == b""


def test_directives(servers):
    commands = [("CONFIG", "SET", "maxmemory-samples", count) for count in (-1, 0, 64, 65, 5)]
    for name in ("server", "bio", "bgsave", "aof?rewrite"):
        commands += [("CONFIG", "GET", f"{name}{sign}cpu*") for sign in "-_"]
    assert_same(servers, commands)


def test_a_redis_replica_gets_entries_read(own_server):
    primary, replica = own_server(extra=("--repl-diskless-sync-delay", "0")), Oracle()
    replica.start()
    try:
        follow(replica, primary)
        call(primary, "XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
        for number in (1, 2, 3):
            call(primary, "XADD", "s", number, "f", "v")
        call(primary, "XREADGROUP", "GROUP", "g", "c", "COUNT", 2, "STREAMS", "s", ">")
        await_sync(primary, replica)
        assert b"entries-read\r\n:2\r\n" in call(replica, "XINFO", "GROUPS", "s")
    finally:
        replica.kill()
