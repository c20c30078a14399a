"""No element is popped, and so lost, for a blocked client that has disconnected or died."""

from __future__ import annotations

import contextlib

import pytest

from tests.integration.test_held_keys import keys_of
from tests.integration.test_waiting import CLUSTER, blocked, port_of
from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Configuration

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]
A, B = keys_of(2, 2)
READ_AHEAD = 1 << 20
LIST = ("RPUSH", A, "job"), ("LPOP", A)
GROUP = "XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS"
STREAM = ("XADD", A, "*", "f", "job"), (*GROUP[:4], "STREAMS", A, ">")
CASES = [
    (("BLPOP", A, 0), *LIST),
    (("BRPOP", B, A, 0), *LIST),
    (("BLMOVE", A, B, "LEFT", "LEFT", 0), *LIST),
    (("BRPOPLPUSH", A, b"{%b}done" % A, 0), *LIST),
    (("BZMPOP", 0, 2, A, B, "MIN"), ("ZADD", A, 1, "job"), ("ZPOPMIN", A)),
    ((*GROUP, A, ">"), *STREAM),
    ((*GROUP, A, B, ">", ">"), *STREAM),
]


def block(client, other, wait):
    other.call("DEL", A)
    other.call("DEL", B)
    for key in (A, B) if wait[0] == "XREADGROUP" else ():
        other.call("XGROUP", "CREATE", key, "g", 0, "MKSTREAM")
    until(lambda: not blocked(other))
    client.send(encode(*wait))
    until(lambda: blocked(other))


@pytest.mark.parametrize("how", ["close", "abort"])
@pytest.mark.parametrize("transport", ["tcp", "tls"])
def test_its_worker_need_not_have_noticed(server_pool, transport, how):
    server = server_pool.get(Configuration(shards=2, workers=2, transport=transport))
    pids = server.worker_pids()
    with contextlib.ExitStack() as stack:
        other = stack.enter_context(server.client())
        worker = 1 - server.worker_of(other)
        for wait, push, take in CASES:
            while server.worker_of(client := stack.enter_context(server.client())) != worker:
                pass
            block(client, other, wait)
            with stopped(pids[worker]):
                getattr(client, how)()
                other.call(*push)
            assert b"job" in other.call(*take), wait


@pytest.mark.parametrize("how", ["close", "kill"])
@pytest.mark.parametrize("workers", [1, 2])
def test_a_push_may_follow_at_once(server_pool, workers, how):
    server = server_pool.get(Configuration(shards=2, workers=workers))
    with server.client() as other:
        for wait, push, take in CASES * 2:
            with server.client() as client:
                kill = "CLIENT", "KILL", "ID", client.call("CLIENT", "ID")[1:-2]
                block(client, other, wait)
                if how == "close":
                    client.close()
                other.pipeline([kill, push] if how == "kill" else [push])
                assert b"job" in other.call(*take), wait


def test_at_a_shard_port_that_reads_the_push_first(server_pool):
    server = server_pool.get(CLUSTER)
    port, push = port_of(server, A.decode()), encode(*LIST[0])
    with RespClient(port) as client, RespClient(port) as other:
        block(client, other, ("BLPOP", A, 0))
        with stopped(server.shard_pids()[0]):
            other.send(push[:1])
            client.close()
            other.send(push[1:])
        assert (other.read_reply(), other.call("LPOP", A)) == (b":1\r\n", b"$3\r\njob\r\n")


def test_behind_more_input_than_is_read_ahead(server_pool):
    server = server_pool.get(Configuration(shards=2))
    with server.client() as client, server.client() as other:
        block(client, other, ("BLPOP", A, 0))
        client.send(encode("ECHO", b"x" * READ_AHEAD))
        client.close()
        until(lambda: not blocked(other))
        other.call(*LIST[0])
        assert b"job" in other.call(*LIST[1])
