"""Compares the commands that came after Redis 8.8 with recordings of Redis 8.12."""

from __future__ import annotations

import pytest

from tests.support.latest_calls import (
    FAMILIES,
    KEYS,
    calls_of,
    command_info,
    events_since,
    recorded,
    shown,
    subscribe,
)
from tests.support.replicas import await_sync, follow, running
from tests.support.resp_client import parse
from tests.support.servers import Configuration, Oracle

pytestmark = pytest.mark.long

SCRIPT = """
redis.call('EXISTS', unpack(KEYS))
local reply = redis.pcall(unpack(ARGV))
return type(reply) == 'table' and reply.err and redis.error_reply(reply.err) or reply"""
OPTIONS = ("--auto-unite", "no", "--redis-version", "8.12.0")


def alone(client, call):
    return client.call(*call)


def in_block(client, call, *first):
    block = [["MULTI"], ["EXISTS", *KEYS], *first, call, ["EXEC"]]
    return parse(client.pipeline(block)[-1]).value[-1].dump()


def stepwise(client, call):
    """A command for the connection makes the worker run the block command by command."""
    return in_block(client, call, ["CLIENT", "NO-EVICT", "OFF"])


def in_script(client, call):
    return client.call("EVAL", SCRIPT, len(KEYS), *KEYS, *call).replace(b"$-1", b"*-1")


@pytest.fixture
def server(server_pool, shards):
    return server_pool.get(Configuration(shards=shards, extra=OPTIONS))


def expected(family, run, resp=2):
    """Yield each call with its recorded reply and events."""
    for call, row in zip(calls_of(family), recorded(family), strict=True):
        reply = row[resp - 2]
        yield call, reply.replace("$-1", "*-1") if run is in_script else reply, row[2]


@pytest.mark.sample(shards=3, resp=3, run=alone)
@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("run", [alone, in_block, stepwise])
@pytest.mark.parametrize("shards", [1, 3])
@pytest.mark.parametrize("family", FAMILIES)
def test_replies_match(family, server, run, resp):
    with server.client(60, resp=resp) as client:
        for call, reply, _ in expected(family, run, resp):
            assert shown(run(client, call)) == reply, call


@pytest.mark.parametrize("shards", [1, 3])
@pytest.mark.parametrize("family", [name for name in FAMILIES if name != "imports"])
def test_replies_match_in_scripts(family, server):
    with server.client(60) as client:
        for call, reply, _ in expected(family, in_script):
            assert shown(in_script(client, call)) == reply, call


@pytest.mark.parametrize("shards", [3])
def test_a_script_delivers_only_what_fits_in_its_own_protocol(server):
    """The stream's name takes four bytes more in RESP2, which leaves no room for a second entry."""
    with server.client(60, resp=3) as client:
        for key in KEYS:
            client.pipeline([["XADD", key, number, "f", "v" * 10] for number in (1, 2)])
            client.call("XGROUP", "CREATE", key, "g", 0)
            limit = 51 + len(key)
            in_script(
                client, ["XREADGROUP", "GROUP", "g", "c", "MAXSIZE", limit, "STREAMS", key, ">"]
            )
            assert client.call("XPENDING", key, "g").startswith(b"*4\r\n:1\r\n"), key


@pytest.mark.parametrize("run", [alone, in_block, stepwise])
@pytest.mark.parametrize("shards", [1, 3])
def test_events_match(shards, run, own_server):
    server = own_server(shards=shards, extra=OPTIONS)
    with server.client(60) as client, server.client(60) as subscriber:
        subscribe(subscriber)
        for family in FAMILIES:
            client.call("FLUSHALL")
            for call, reply, events in expected(family, run):
                assert shown(run(client, call)) == reply, call
                found = events_since(subscriber, client).split()
                if family == "sorted_sets" and shards > 1:  # see docs/develop/newer-commands.md
                    found.sort(key=lambda event: not event.endswith(":new"))
                assert found == events.split(), call


def test_command_info_matches(shardis):
    with shardis.client() as client:
        assert [[reply] for reply in command_info(client)] == [row[:1] for row in recorded("info")]


@pytest.mark.parametrize("shards", [1])
def test_every_stream_has_the_idmp_fields(server, newer_oracle):
    calls = [["XADD", "a", 1, "f", "v"], ["XINFO", "STREAM", "a"]]
    with server.client() as ours, newer_oracle("redis8").client() as theirs:
        found, wanted = (one.pipeline(calls)[1].partition(b"idmp")[2] for one in (ours, theirs))
    assert found == wanted != b""


@pytest.mark.parametrize("shards", [1, 3])
def test_redis_72_and_the_aof_can_follow(shards):
    replica = Oracle()
    try:
        replica.start()
        with running(*OPTIONS, "--appendonly", "yes", shards=shards) as primary:
            follow(replica, primary)
            with primary.client(60) as client:
                for run in alone, stepwise:
                    for family in FAMILIES:
                        client.call("FLUSHALL")
                        for at, call in enumerate(calls_of(family)):
                            run(client, call)
                            if at % 50 == 30:
                                await_sync(primary, replica)
                        digest = client.call("DEBUG", "DIGEST")
                        assert client.call("DEBUG", "LOADAOF") == b"+OK\r\n"
                        assert client.call("DEBUG", "DIGEST") == digest, family
                        await_sync(primary, replica)
        assert "CRITICAL" not in replica.log(1000)
    finally:
        replica.kill()


def test_valkey_s_options(shardis, newer_oracle):
    setup = [
        ["SET", "a", "foobar"],
        ["ZADD", "small", 1, "p", 2, "q"],
        ["ZADD", "large", 1, "x" * 99],
    ]
    calls = [["BITCOUNT", key, start] for key in ("a", "no") for start in (0, 2, -1, -99, 99, "x")]
    calls += [["ZSCAN", key, 0, "noscores"] for key in ("small", "large", "no")]
    calls += [["ZSCAN", "small", 0, "NOSCORES", "MATCH", "q"], ["BITCOUNT", "small", 0]]
    with shardis.client() as ours, newer_oracle("valkey9").client() as theirs:
        assert ours.pipeline(setup + calls) == theirs.pipeline(setup + calls)
