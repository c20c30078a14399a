"""Tests code paths that depend on size thresholds which the random tests rarely reach.

These tests set the thresholds ("knobs", see protocol/knobs.py) very low, and then use data on both
sides of them.
"""

import json

import pytest

from tests.support import knobs
from tests.support.moving import job_of
from tests.support.replicas import OK, await_sync, call, follow, running
from tests.support.resp_client import bulk

pytestmark = [pytest.mark.distributed, pytest.mark.usefixtures("ours_only")]
SHRUNK = {
    "json-unmeasured-bytes": 16,
    "large-operand-bytes": 32,
    "large-value-bytes": 64,
    "move-catch-up-bytes": 64,
    "move-hurry-bytes": 0,
    "move-message-bytes": 4096,
    "redirect-batch-bytes": 64,
    "replica-piece-bytes": 4096,
    "replica-read-ahead-bytes": 256,
    "replica-round-bytes": 1024,
    "replica-round-waves": 2,
    "search-bitmap-documents": 4,
    "search-block-pairs": 8,
    "search-block-strings": 4,
    "search-chunk-rows": 4,
    "snapshot-handoff-bytes": 256,
    "speculation-pattern-keys": 1,
    "sync-write-bytes": 64 << 10,
}


@pytest.fixture(scope="module")
def server():
    knobs.REPORT.mkdir(parents=True, exist_ok=True)
    items = {**SHRUNK, "report": knobs.REPORT}.items()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(knobs.VARIABLE, ",".join(f"{name}={value}" for name, value in items))
        with running("--auto-unite", "no") as server:
            yield server


@pytest.mark.parametrize("size", [1, 100])
def test_small_and_large_operands(server, size):
    text = json.dumps(["x" * size])
    with server.client(60) as client:
        assert client.call("JSON.MSET", "document", "$", text) == OK
        assert client.call("JSON.GET", "document") == bulk(text.encode())
        assert client.call("SET", "text", text) == OK
        assert client.call("GET", "text") == bulk(text.encode())
        client.pipeline([("SADD", "{a}set", *range(size)), ("SADD", "{b}set", 0, -1)])
        unbatched = [("MULTI",), ("DBSIZE",), ("SINTER", "{a}set", "{b}set"), ("EXEC",)]
        assert client.pipeline(unbatched)[-1].endswith(b"*1\r\n" + bulk(b"0"))
        client.call("MSET", "weight:0", 1, "weight:-1", 2)
        assert client.call("SORT", "{b}set", "BY", "weight:*", "STORE", "{a}sorted") == b":2\r\n"
        assert client.call("LINDEX", "{a}sorted", 0) == bulk(b"0")


def test_a_numeric_range_across_blocks(server):
    with server.client(60) as client:
        assert client.call("FT.CREATE", "numbers", "SCHEMA", "n", "NUMERIC") == OK
        for number in range(40):
            client.call("HSET", f"number:{number}", "n", number)
            found = client.call("FT.SEARCH", "numbers", "@n:[1 100]", "LIMIT", 0, 0)
            assert found == b"*1\r\n:%d\r\n" % number
        total = client.call(*b"FT.AGGREGATE numbers * GROUPBY 0 REDUCE SUM 1 @n".split())
        assert total.endswith(bulk(b"780"))


def test_a_word_that_becomes_frequent_and_rare_again(server):
    with server.client(60) as client:
        assert client.call("FT.CREATE", "words", "SCHEMA", "t", "TEXT") == OK
        for word, totals in ("red", range(1, 21)), ("blue", range(19, -1, -1)):
            for number, total in enumerate(totals):
                client.call("HSET", f"word:{number}", "t", word)
                found = client.call("FT.SEARCH", "words", "red", "LIMIT", 0, 0)
                assert found == b"*1\r\n:%d\r\n" % total


def test_invalidations_redirected_to_another_worker(server):
    with server.client(60) as listener:
        target, worker = int(listener.call("CLIENT", "ID")[1:]), server.worker_of(listener)
        listener.call("SUBSCRIBE", "__redis__:invalidate")
        while server.worker_of(client := server.client(60)) == worker:
            client.close()
        with client:
            assert client.call("CLIENT", "TRACKING", "on", "REDIRECT", target) == OK
            for key in (b"k", b"k" * 100):
                client.pipeline([("GET", key), ("SET", key, 1)])
                assert listener.read_reply().endswith(bulk(key))


def test_a_large_list_grows_while_its_slot_moves(server):
    length, element = 10_000, "x" * 100
    with server.client(60) as client:
        client.call("RPUSH", "{c}list", *[element] * length)
        number = int(client.call("SHARDIS", "MOVE", 1, "7365")[1:])
        while (state := job_of(client, number)["state"]) in ("waiting", "moving"):
            length += 1
            assert client.call("RPUSH", "{c}list", element) == b":%d\r\n" % length
        assert (state, client.call("LLEN", "{c}list")) == ("done", b":%d\r\n" % length)


def test_a_replica_with_other_shards_applies_dependent_writes(server):
    call(server, "MSET", *range(30_000))
    with running(shards=3) as replica, server.client(60) as client:
        follow(replica, server)
        for size in (1, 2000, 50_000):
            chain = [("SET", "a", "x" * size), ("RENAME", "a", "foo"), ("RENAME", "foo", "d")]
            copies = [("COPY", number, number + 1, "REPLACE") for number in range(20)]
            client.pipeline([*chain, *copies] * 5)
        await_sync(server, replica)


def test_a_snapshot_with_large_buffers(server):
    with server.client(60) as client:
        client.call("MSET", *range(30_000))
        client.call("RPUSH", "saved", *["x" * 100] * 10_000)
        expected = client.call("DEBUG", "DIGEST")
        assert client.call("DEBUG", "RELOAD") == OK
        assert client.call("DEBUG", "DIGEST") == expected
    assert (knobs.REPORT / "snapshot-handoff-bytes.above").exists()
