"""What recordings cannot show of Redis 8.12's commands: waiting, scripts, limits and eviction."""

from __future__ import annotations

import pytest

from sessions.core.fieldsets import BYTES_MAX
from tests.support.patience import until
from tests.support.replicas import await_sync, follow, info, running
from tests.support.resp_client import encode, parse
from tests.support.servers import Configuration

OK = b"+OK\r\n"


@pytest.fixture(params=[1, 3])
def server(request, server_pool):
    """With three shards, each of the keys a, b and c has its own."""
    return server_pool.get(Configuration(shards=request.param, extra=("--auto-unite", "no")))


@pytest.fixture
def client(server):
    with server.client() as client:
        yield client


def block(server, client, *call, others=0):
    def count():
        return int(info(server, "clients")["blocked_clients"])

    until(lambda: count() == others, what=count)  # rapid polls may still count an ended wait
    client.send(encode(*call))
    until(lambda: count() == others + 1, what=lambda: (count(), client.is_quiet(0)))


def test_blmovem_exactly_waits_until_the_list_is_long_enough(server, client):
    with server.client() as first, server.client() as second, server.client() as popper:
        client.call("RPUSH", "a", 1)
        block(server, first, "BLMOVEM", "a", "b", "LEFT", "RIGHT", 0, "EXACTLY", 3, "BULK")
        block(server, second, "BLMOVEM", "a", "c", "LEFT", "LEFT", 0, "EXACTLY", 3, "OBO", others=1)
        assert client.call("LPOP", "a") == b"$1\r\n1\r\n"
        block(server, popper, "BLPOP", "a", "b2", 0, others=2)
        client.call("RPUSH", "a", 1)
        assert popper.read_reply() == encode("a", 1)
        assert client.pipeline([["RPUSH", "a", 2, 3], ["LLEN", "a"]]) == [b":2\r\n"] * 2
        client.call("LINSERT", "a", "AFTER", 3, 4)
        assert first.read_reply() == encode(2, 3, 4)
        client.pipeline(
            [["RPUSH", "a", 0], ["RPUSH", "new", 5, 6, 7], ["SORT", "new", "STORE", "a"]]
        )
        assert second.read_reply() == encode(7, 6, 5)
        assert client.call("LRANGE", "c", 0, -1) == encode(7, 6, 5)
        assert client.call("EXISTS", "a") == b":0\r\n"


@pytest.mark.parametrize(
    ("wait", "push", "count"),
    [
        ("BZMOVE a b MAX 0 COUNT 2", "ZADD a 1 p 2 q 3 r", "ZCARD b"),
        ("BLMOVEM a b LEFT LEFT 0 COUNT 2 OBO", "RPUSH a p q r", "LLEN b"),
    ],
)
def test_a_command_after_the_push_sees_the_woken_move(server, client, wait, push, count):
    with server.client() as waiter:
        for _ in range(10):
            client.call("DEL", "a", "b")
            block(server, waiter, *wait.split())
            assert client.pipeline([push.split(), count.split()]) == [b":3\r\n", b":2\r\n"]
            assert waiter.read_reply().startswith(b"*2\r\n")


@pytest.mark.parametrize(
    "call", ["BLMOVEM a b LEFT LEFT 0 COUNT 0 OBO", "BLMOVEM a b UP LEFT 0", "BZMOVE a b MIN 0 x"]
)
def test_an_invalid_move_does_not_block(client, call):
    assert client.call(*call.split()).startswith(b"-ERR ")


def test_a_list_that_moves_into_itself_keeps_its_ttl_on_a_replica():
    with running() as primary, running(shards=1) as replica, primary.client() as client:
        follow(replica, primary)
        client.pipeline([["RPUSH", "a", 1, 2, 3], ["EXPIRE", "a", 9999]])
        for ends in ("LEFT LEFT", "LEFT RIGHT", "RIGHT LEFT", "RIGHT RIGHT"):
            for count in 2, 3:
                client.call("LMOVEM", "a", "a", *ends.split(), "COUNT", count, "OBO")
                await_sync(primary, replica)
        assert int(client.call("TTL", "a")[1:]) > 0


def test_a_woken_group_reader_keeps_to_its_limit(server, client):
    client.pipeline(["XGROUP", "CREATE", key, "g", 0, "MKSTREAM"] for key in "ab")
    with server.client() as reader:
        limited = "XREADGROUP GROUP g c MAXCOUNT 3 BLOCK 0 STREAMS a b > >"
        block(server, reader, *limited.split())
        client.pipeline([["MULTI"], *(["XADD", key, "*", "f", 1] for key in "aabb"), ["EXEC"]])
        assert [len(one.value[1].value) for one in parse(reader.read_reply()).value] == [2, 1]
    assert [parse(client.call("XPENDING", key, "g")).value[0].dump() for key in "ab"] == [
        b":2\r\n",
        b":1\r\n",
    ]


def test_maxcount_covers_many_streams(client):
    keys = [f"s{number}" for number in range(20)]
    client.pipeline(["XADD", key, 1, "f", 1] for key in keys)
    reply = parse(client.call("XREAD", "MAXCOUNT", 5, "STREAMS", *keys, *[0] * 20))
    assert [one.value[0].value.decode() for one in reply.value] == keys[:5]


def test_fieldsets_follow_the_order_of_a_block(client):
    block = [["HIMPORT", "SET", "a", "s", 1], ["HIMPORT", "PREPARE", "s", "new"]]
    block += [["HIMPORT", "SET", "b", "s", 2]]
    client.call("HIMPORT", "PREPARE", "s", "old")
    client.pipeline(
        [
            ["MULTI"],
            *block,
            ["DISCARD"],
            ["MULTI"],
            *block,
            ["EXEC"],
            ["HIMPORT", "SET", "c", "s", 3],
        ]
    )
    found = client.pipeline(["HGETALL", key] for key in "abc")
    assert found == [encode("old", 1), encode("new", 2), encode("new", 3)]


@pytest.mark.parametrize("size", [1, 3 << 20])
@pytest.mark.parametrize(
    "between",
    [
        ["SUNION", "a", "b", "c"],
        ["EVAL", "return redis.call('GET', 'b')", 1, "c"],
        ["BLPOP", "c", "0.001"],
    ],
    ids=lambda call: call[0],
)
def test_a_pipeline_keeps_its_fieldsets_among_other_requests(client, between, size):
    calls = []
    for field in "fg":
        calls += [["HIMPORT", "PREPARE", "s", field], between]
        calls += [["HIMPORT", "SET", f"{{c}}{field}", "s", "v" * size], between]
    assert client.pipeline(calls)[::2] == [OK] * 4
    for field in "fg":
        assert client.call("HGETALL", f"{{c}}{field}") == encode(field, "v" * size)


def test_fieldsets_belong_to_one_connection_or_script(server, client):
    use = "return redis.call('HIMPORT', 'SET', KEYS[1], 's', 1)"
    prepare = "redis.call('HIMPORT', 'PREPARE', 's', 'f') redis.call('SET', KEYS[2], 1)"
    client.call("HIMPORT", "PREPARE", "s", "g")
    assert client.call("EVAL", prepare + use, 2, "a", "b") == OK
    assert client.call("HGETALL", "a") == encode("f", 1)
    assert b"no such fieldset" in client.call("EVAL", use, 1, "a")
    with server.client() as other:
        assert b"no such fieldset" in other.call("HIMPORT", "SET", "a", "s", 1)
    client.call("RESET")
    assert b"no such fieldset" in client.call("HIMPORT", "SET", "a", "s", 1)


def test_fieldsets_have_a_limit(client):
    field = "f" * (BYTES_MAX // 2)
    for _ in range(2):
        assert client.call("HIMPORT", "PREPARE", "one", field) == OK
    assert b"cannot exceed" in client.call("HIMPORT", "PREPARE", "two", field)
    client.call("HIMPORT", "DISCARD", "one")
    assert client.call("HIMPORT", "PREPARE", "two", field) == OK


def test_acl_rules_cover_the_keys(server, client):
    client.call("ACL", "SETUSER", "limited", "on", "nopass", "+@all", "~a", "%R~b")
    with server.client() as limited:
        limited.pipeline([["AUTH", "limited", ""], ["HIMPORT", "PREPARE", "s", "f"]])
        for call in (
            *(
                "LMOVEM a b LEFT LEFT",
                "BLMOVEM b a LEFT LEFT 0",
                "ZMOVE a b MIN",
                "BZMOVE b a MIN 0",
            ),
            *("ZMOVEMEMBER a b MEMBERS 1 m", "SUNIONCARD 2 a c", "SDIFFCARD 2 a c"),
            *("BITRANGEINTARRAY c 0 1", "HIMPORT SET b s 1"),
        ):
            assert limited.call(*call.split()).startswith(b"-NOPERM"), call
        allowed = [["SDIFFCARD", 2, "a", "b"], ["HIMPORT", "SET", "a", "s", 1]]
        assert limited.pipeline(allowed) == [b":0\r\n", OK]
    client.call("ACL", "DELUSER", "limited")


def test_a_bitmap_cannot_make_an_endless_reply(client):
    client.call("SETBIT", "a", 1 << 25, 1)
    assert b"too many offsets" in client.call("BITRANGEINTARRAY", "a", 0, -1, "ZEROS")
    assert client.call("BITRANGEINTARRAY", "a", 0, -1) == b"*1\r\n:%d\r\n" % (1 << 25)


def test_move_replaces_only_when_told(client):
    client.pipeline(
        [["SELECT", 1], ["SET", "a", "old", "EX", 999], ["SELECT", 0], ["SADD", "a", 1]]
    )
    assert client.call("MOVE", "a", 1) == b":0\r\n"
    assert b"wrong number of arguments" in client.call("MOVE", "a", 1, "REPLACE", "REPLACE")
    moves = [["MOVE", "a", 1, "replace"]] * 2 + [["SELECT", 1], ["TYPE", "a"], ["TTL", "a"]]
    assert client.pipeline(moves) == [b":1\r\n", b":0\r\n", OK, b"+set\r\n", b":-1\r\n"]


@pytest.mark.parametrize("policy", ["allkeys-lrm", "volatile-lrm"])
def test_lrm_evicts_what_is_read_but_not_changed(own_server, policy):
    options = ("--maxmemory-policy", policy, "--maxmemory-samples", "64")
    with own_server(shards=1, workers=1, extra=options).client() as client:
        client.call("RPUSH", "model", *(f"{number:0999}" for number in range(50)))
        payload = parse(client.call("DUMP", "model")).value
        keys = [f"key{number}" for number in range(60)]
        client.pipeline(["RESTORE", key, 10**8, payload, "IDLETIME", 1000] for key in keys)
        client.pipeline(["RPUSH", key, 1] for key in keys[:20])
        for key in keys[20:]:
            client.pipeline([["LLEN", key], ["TOUCH", key], ["LREM", key, 0, "absent"]])
        idle = [int(client.call("OBJECT", "IDLETIME", key)[1:]) >= 1000 for key in keys]
        assert idle == [False] * 20 + [True] * 40
        used = int(client.call("INFO", "memory").partition(b"used_memory:")[2].split()[0])
        client.call("CONFIG", "SET", "maxmemory", used - 300_000)
        until(lambda: int(client.call("EXISTS", *keys[20:])[1:]) < 38)
        assert client.call("EXISTS", *keys[:20]) == b":20\r\n"
        client.call("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "allkeys-lru")
        kept = next(key for key in keys[20:] if client.call("LLEN", key) != b":0\r\n")
        assert int(client.call("OBJECT", "IDLETIME", kept)[1:]) < 1000
