"""JSON on real servers: across shards, in transactions, with the AOF and a replica."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from tests.support.json_calls import random_call, random_value
from tests.support.json_model import dumps
from tests.support.replicas import await_sync, call, follow, full_syncs, restart, running
from tests.support.resp_client import bulk, parse
from tests.support.shard import Shard

OK = b"+OK\r\n"
KEYS = [f"doc{n}" for n in range(6)]  # these cover every shard, with two or three shards
LARGE = "x" * (1 << 20)  # batches do not copy such a value between shards
SCRIPT = "return redis.call(unpack(ARGV))"
# valkey-json's DUMP of {"a":[1,2.5,"é"],"b":null}
DUMPED = bytes.fromhex(
    "078145e25238df912c03051b7b2261223a5b312c322e352c22c3a9225d2c2262223a6e756c6c7d00"
    "5000ae45fa923ab0ec64"
)
FOOTER_BYTES = 10


def run_as(client, way, command):
    if way == "script":
        return client.call("EVAL", SCRIPT, 0, *command)
    if way == "multi":
        return client.pipeline([["MULTI"], command, ["EXEC"]])[-1].removeprefix(b"*1\r\n")
    return client.call(*command)


def random_multi_key_call(rng):
    keys = rng.choices([*KEYS, "text"], [9] * len(KEYS) + [1], k=rng.randint(1, 4))
    if rng.random() < 0.3:
        return ["JSON.MGET", *keys, rng.choice(["$.a", "b", "$..c", "$["])]
    paths = ["$.a", "$.a", "$.b", "b.c", "$.a[0]", "$.x.y"]
    values = ["1", "[2]", '{"c":3}'] * 6 + ["{"]
    return ["JSON.MSET", *(w for k in keys for w in (k, rng.choice(paths), rng.choice(values)))]


def compare_with_one_shard(client, rng, padding, count):
    single = Shard()
    for target in (client, single):
        target.call("SET", "text", "v")
        for key in KEYS:
            assert target.call("JSON.SET", key, "$", dumps({"padding": padding})) == OK
    for _ in range(count):
        command, way = random_multi_key_call(rng), rng.choice(["plain", "multi", "script"])
        expected, reply = single.call(*command), run_as(client, way, command)
        if way == "script" and expected.startswith(b"-"):  # a script appends its name to errors
            assert expected[1:-2] in reply, command
        else:
            assert reply == expected, (way, command)
        for path in ("$.a", "$.b"):
            assert client.call("JSON.MGET", *KEYS, path) == single.call("JSON.MGET", *KEYS, path)


@pytest.mark.parametrize("padding", ["", LARGE], ids=["small", "large"])
def test_several_shards_answer_as_one(connect, padding):
    compare_with_one_shard(connect(), Random(1), padding, 80)


def test_readers_never_see_half_of_an_mset(connect):
    def write(client):
        for n in range(150):
            triplets = [word for key in KEYS for word in (key, "$", n)]
            failing = ["absent", "$.a", 1] * (n % 3 == 1)
            assert (client.call("JSON.MSET", *triplets, *failing) == OK) != bool(failing)

    reader = connect()
    with ThreadPoolExecutor(2) as pool:
        writers = [pool.submit(write, connect()) for _ in range(2)]
        while not all(writer.done() for writer in writers):
            values = {node.value for node in parse(reader.call("JSON.MGET", *KEYS, ".")).value}
            assert len(values) == 1
            assert values == {None} or int(values.pop()) % 3 != 1
        for writer in writers:
            writer.result()


def test_an_mset_announces_its_keys_in_order(connect):
    client, listener = connect(), connect()
    client.call("CONFIG", "SET", "notify-keyspace-events", "Ed")
    try:
        listener.call("SUBSCRIBE", "__keyevent@0__:json.mset")
        for value in ("1", dumps(LARGE), "2"):
            assert client.call("JSON.MSET", *(w for key in KEYS for w in (key, "$", value))) == OK
            events = [parse(message).value[2].value for message in listener.read_replies(len(KEYS))]
            assert events == [key.encode() for key in KEYS]
    finally:
        client.call("CONFIG", "SET", "notify-keyspace-events", "")


def test_a_dump_of_valkey_json_is_restored_and_written_back_unchanged(connect):
    client = connect()
    assert client.call("RESTORE", "key", 0, DUMPED) == OK
    assert client.call("JSON.GET", "key", "$.a") == bulk('[[1,2.5,"é"]]'.encode())
    assert parse(client.call("DUMP", "key")).value[:-FOOTER_BYTES] == DUMPED[:-FOOTER_BYTES]


@pytest.mark.long
def test_writes_reach_the_aof_and_a_replica_with_other_shards():
    rng = Random(2)
    with running("--appendonly", "yes", shards=3) as primary, running() as replica:
        with primary.client() as client:
            client.call("JSON.SET", "early", "$", dumps(random_value(rng, 3, edges=True)))
            follow(replica, primary)
            for padding in (LARGE, ""):
                compare_with_one_shard(client, rng, padding, 30)
                await_sync(primary, replica)
            # By itself, the last key-path-value triplet would be an error.
            repeating = ["doc0", "$.a", "[1]", "doc1", "$.a", 1, "doc0", "$.a", 1]
            assert client.call("JSON.MSET", *repeating[:3]) == OK
            assert client.call("JSON.MSET", *repeating, "doc0", "$.a[0]", 2) == b"$-1\r\n"
            for _ in range(200):
                key = rng.choice(KEYS)
                document = json.loads(parse(client.call("JSON.GET", key)).value or "null")
                run_as(client, rng.choice(["plain", "script"]), random_call(rng, key, document))
        await_sync(primary, replica)
        assert full_syncs(primary) == 1
        digest = call(primary, "DEBUG", "DIGEST")
        restart(primary, "NOSAVE")
        assert call(primary, "DEBUG", "DIGEST") == digest


def test_every_command_that_evaluates_a_path_needs_read_access_to_its_keys(connect):
    """A JSONPath filter such as `$[?@>0]` can reveal values that the user may not read.

    Even the size that JSON.DEBUG MEMORY returns shows whether the filter matched.
    """
    admin, client = connect(), connect()
    admin.call("JSON.SET", "secret", "$", "[1]")
    admin.call("ACL", "SETUSER", "writer", "on", "nopass", "+@all", "~own", "%W~secret")
    try:
        assert client.call("AUTH", "writer", "any") == OK
        for line in ("MGET own secret $", "MSET own $ 1 secret $ 1", "DEBUG MEMORY secret $[?@>0]"):
            assert client.call(*f"JSON.{line}".split()).startswith(b"-NOPERM"), line
    finally:
        admin.call("ACL", "DELUSER", "writer")
