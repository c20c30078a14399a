"""Pipelines whose commands run in different processes behave as on Redis's single thread."""

from __future__ import annotations

import contextlib
import os
import signal

import pytest

from tests.support.patience import until
from tests.support.replicas import OK, await_info, call, pid_of, running
from tests.support.resp_client import encode
from tests.support.servers import Configuration

SPIN = "while true do end"
FILLER = encode("SET", "filler", "x" * 10_000)
MESSAGE = b">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$5\r\nhello\r\n"
TRIES = 20


@pytest.fixture(params=[0, 1, 2], ids=["redis", "one shard", "two shards"])
def server(request, server_pool):
    if request.param:
        return server_pool.get(Configuration(shards=request.param))
    return request.getfixturevalue("oracle")


@contextlib.contextmanager
def configured(server, name, value):
    before = call(server, "CONFIG", "GET", name).split(b"\r\n")[4]
    assert call(server, "CONFIG", "SET", name, value) == OK
    yield
    assert call(server, "CONFIG", "SET", name, before) == OK


@pytest.mark.parametrize("keys", [("a",), ("a", "b")])
def test_a_watch_during_a_busy_script_still_guards_its_block(server, keys):
    with configured(server, "busy-reply-threshold", 10), server.client() as client:
        with server.client() as spinner:
            spinner.send(encode("EVAL", SPIN, 1, "a"))
            until(lambda: call(server, "GET", "a").startswith(b"-BUSY"))
            client.pipeline([("WATCH", *keys), ("GET", "a")])
            assert call(server, "SCRIPT", "KILL") == OK
            assert spinner.read_reply().startswith(b"-ERR Script killed")
        until(lambda: call(server, "SET", "a", "theirs") == OK)
        block = [("MULTI",), ("SET", "a", "mine"), ("EXEC",)]
        assert client.pipeline(block)[-1] == b"*-1\r\n"
        assert call(server, "GET", "a") == b"$6\r\ntheirs\r\n"
        assert client.pipeline([("WATCH", *keys), *block])[-1] == b"*1\r\n+OK\r\n"


@pytest.mark.parametrize(
    "blocking",
    [("BLPOP", "a", 0), ("BLPOP", "a", "b", 0), ("BLMOVE", "a", "b", "LEFT", "LEFT", 0)],
    ids=["one key", "two keys", "move"],
)
def test_a_client_that_closes_behind_a_long_pipeline_takes_no_element(server, blocking):
    with server.client() as client:
        client.socket.sendall(encode(*blocking) + FILLER * 2000)
        await_info(server, "clients", blocked_clients=1)
    await_info(server, "clients", blocked_clients=0)
    assert call(server, "RPUSH", "a", "job") == b":1\r\n"
    assert call(server, "LLEN", "a") == b":1\r\n"
    assert call(server, "EXISTS", "filler") == b":0\r\n"


def test_a_paused_client_that_closes_behind_a_long_pipeline_takes_no_element(server):
    assert call(server, "RPUSH", "a", "job") == b":1\r\n"
    assert call(server, "CLIENT", "PAUSE", 60_000, "WRITE") == OK
    with server.client() as client:
        client.socket.sendall(encode("BLPOP", "a", 0) + FILLER * 2000)
        await_info(server, "clients", blocked_clients=1)
    await_info(server, "clients", blocked_clients=0)
    assert call(server, "CLIENT", "UNPAUSE") == OK
    assert call(server, "LLEN", "a") == b":1\r\n"


@pytest.mark.parametrize(("fillers", "is_served"), [(150, True), (300, False)])
def test_the_query_buffer_limit_bounds_a_blocked_clients_input(server, fillers, is_served):
    with configured(server, "client-query-buffer-limit", "2mb"), server.client() as client:
        client.send(encode("BLPOP", "a", 0))
        await_info(server, "clients", blocked_clients=1)
        with contextlib.suppress(ConnectionError):
            client.socket.sendall(FILLER * fillers)
        if is_served:
            assert call(server, "RPUSH", "a", "job") == b":1\r\n"
            assert client.read_replies(1 + fillers)[1:] == [OK] * fillers
        await_info(server, "clients", blocked_clients=0)
        assert call(server, "EXISTS", "filler") == b":%d\r\n" % is_served


@pytest.mark.parametrize("last", [("RESET",), ("QUIT",), ("HELLO", 2)], ids=lambda one: one[0])
@pytest.mark.parametrize(
    "publishing",
    [
        [("PUBLISH", "news", "hello")],
        [("EVAL", "return redis.call('PUBLISH', 'news', 'hello')", 1, "a")],
        [("MULTI",), ("SET", "a", 1), ("SET", "b", 1), ("PUBLISH", "news", "hello"), ("EXEC",)],
    ],
    ids=["command", "script", "block"],
)
def test_a_subscriber_gets_its_own_message_before_its_connection_changes(server, publishing, last):
    for _ in range(TRIES):
        with server.client(resp=3) as client:
            client.call("SUBSCRIBE", "news")
            client.send(b"".join(encode(*one) for one in (*publishing, last)))
            assert MESSAGE in client.read_replies(len(publishing) + 2)[:-1]


@pytest.mark.parametrize(
    "writes",
    [
        [("MULTI",), ("SET", "a", 1), ("RENAME", "a", "b"), ("EXEC",)],
        [("SET", "a", 1), ("RENAME", "a", "b")],
        [("MSET", "a", 1, "b", 1)],
        [("EVAL", "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1)", 2, "a", "b")],
    ],
    ids=["block", "rename", "mset", "script"],
)
def test_a_subscriber_gets_no_event_of_its_earlier_write(server, writes):
    with configured(server, "notify-keyspace-events", "KA"):
        for _ in range(TRIES):
            with server.client() as client:
                client.pipeline([*writes, ("PSUBSCRIBE", "__keyspace@0__:*")])
                assert call(server, "SET", "c", 1) == OK
                assert b"__keyspace@0__:c\r\n" in client.read_reply()


@pytest.mark.parametrize("first", ["RPUSH a job", "MSET a job b job", "EVAL return 1 a"])
@pytest.mark.parametrize("error", [b"-BUSY", b"-LOADING"])
def test_no_write_runs_after_one_that_was_refused_for_its_shard(error, first):
    with (
        running("--appendonly", "yes", "--busy-reply-threshold", "10") as server,
        server.client() as client,
        server.client() as other,
        server.client() as runner,
    ):
        assert client.call("RPUSH", "{b}jobs", "job") == client.call("RPUSH", "{a}", 1) == b":1\r\n"
        if error == b"-BUSY":
            runner.send(encode("EVAL", "while true do end", 1, "a"))
        else:
            assert client.call("CONFIG", "SET", "key-load-delay", 10**8) == OK
            os.kill(pid_of(server, "shard1"), signal.SIGKILL)
        until(lambda: other.call("GET", "a").startswith(error))
        until(lambda: client.call("GET", "a").startswith(error))  # it may have another worker
        replies = client.pipeline([first.split(), ("LREM", "{b}jobs", 1, "job")])
        replies.append(client.call("DEL", "{b}jobs"))
        assert [reply.split()[0] for reply in replies] == [error] * 3
        assert client.call("LLEN", "{b}jobs") == other.call("INCR", "{b}count") == b":1\r\n"
        if error == b"-BUSY":
            assert other.call("SCRIPT", "KILL") == OK
            assert b"killed" in runner.read_reply()
            assert client.call("DEL", "{b}jobs") == b":1\r\n"
