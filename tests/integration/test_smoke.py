"""Use each subsystem of a real server once, which also exercises every third-party library."""

from __future__ import annotations

import struct

import pytest

from tests.support.browsing import Browser
from tests.support.resp_client import bulk, encode
from tests.support.servers import free_port
from tests.support.shardctl import as_json, shardctl

pytestmark = pytest.mark.usefixtures("ours_only")
OK = b"+OK\r\n"
SECONDS_MAX = 60


@pytest.fixture
def client(connect):
    return connect(timeout=SECONDS_MAX)


def test_a_script_spans_shards(client):
    assert client.call("MSET", "a", 1, "b", 2) == OK
    script = "return redis.call('INCRBY', KEYS[1], redis.call('GET', KEYS[2]))"
    assert client.call("EVAL", script, 2, "a", "b") == b":3\r\n"


def test_a_blocked_client_is_served(client, connect):
    client.send(encode("BLPOP", "a", "b", 0))
    assert connect().call("RPUSH", "b", "job") == b":1\r\n"
    assert client.read_reply() == encode("b", "job")


def test_a_string_has_its_xxh3_digest(client):
    assert client.call("SET", "a", "") == OK
    assert client.call("DIGEST", "a") == bulk(b"2d06800538d394c2")


def test_json_survives_a_reload_and_is_filtered(client):
    assert client.call("JSON.SET", "a", "$", '["boot", "hat"]') == OK
    assert client.call("DEBUG", "RELOAD") == OK
    assert client.call("JSON.GET", "a", '$[?(@ =~ "bo+t")]') == bulk(b'["boot"]')


def test_an_index_answers_text_range_and_vector_queries(client):
    schema = "name TEXT price NUMERIC v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
    assert client.call("FT.CREATE", "i", "SCHEMA", *schema.split()) == OK
    for key, name, price in ("a", "running shoes", 1), ("b", "hat", 9):
        client.call("HSET", key, "name", name, "price", price, "v", struct.pack("2f", price, 0))
    assert client.call("FT.SEARCH", "i", "*", "LIMIT", 0, 0) == b"*1\r\n:2\r\n"
    options = ("NOCONTENT", "PARAMS", 2, "zero", bytes(8), "DIALECT", 2)
    for query in "shoe", "@price:[0 5]", "*=>[KNN 1 @v $zero]":
        assert client.call("FT.SEARCH", "i", query, *options) == b"*2\r\n:1\r\n" + bulk(b"a")


def test_shardctl_reports_on_the_server(shardis):
    assert as_json(shardis, "slots", "a") == [{"key": "a", "slot": 15495, "shard": 1}]
    assert "16383" in shardctl(shardis, "slots").stdout


def test_the_dashboard_serves_its_page_and_metrics(own_server):
    port = free_port()
    own_server(extra=("--dashboard-port", str(port)))
    browser = Browser(port).wait()
    assert browser.request("/").status == 200
    assert b"connected_clients" in browser.request("/metrics").body
