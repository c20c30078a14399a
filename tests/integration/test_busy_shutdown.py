"""A shutdown cancels an AOF rewrite, and waits for a script. Neither is a failure."""

import os
import signal

import pytest

from tests.support.patience import until
from tests.support.replicas import OK, call, running
from tests.support.resp_client import encode


def test_a_shutdown_during_a_rewrite_logs_no_dead_shard(own_server):
    server = own_server(shards=2, workers=1, extra=("--appendonly", "yes"))
    call(server, "MSET", *(word for n in range(2000) for word in (n, n)))
    assert call(server, "CONFIG", "SET", "rdb-key-save-delay", 100_000) == b"+OK\r\n"
    call(server, "BGREWRITEAOF")
    until(lambda: "rewriting started" in server.log())
    os.kill(server.pid, signal.SIGTERM)
    until(lambda: server.ended)
    log = server.log(1000)
    assert "rewrite cancelled" in log
    assert not [text for text in ("Can't save", "died", "with error") if text in log], log


@pytest.mark.long
@pytest.mark.parametrize("shards", [1, 2])
def test_sigterm_outlasts_a_script_and_then_saves(shards):
    options = "--save", "3600 1", "--busy-reply-threshold", "100"
    with running(*options, shards=shards) as server, server.client() as client:
        assert client.call("MSET", "a", 1, "b", 2) == OK
        client.send(encode("EVAL", "redis.call('MGET', 'a', 'b') while true do end", 2, "a", "b"))
        until(lambda: "Slow script detected" in server.log())
        os.kill(server.pid, signal.SIGTERM)
        until(lambda: "Waiting for a running command" in server.log(), 15)
        assert call(server, "SCRIPT", "KILL") == OK
        until(lambda: server.ended)
        server.start()
        assert call(server, "MGET", "a", "b") == encode(1, 2)
