"""A busy script pauses a primary's writes, but clients get -BUSY, as they do from Redis."""

from __future__ import annotations

import time

import pytest

from tests.support.patience import until
from tests.support.replicas import OK, PATIENCE_SECONDS, ManualReplica, call, running
from tests.support.resp_client import encode

ENDLESS = encode("EVAL", "while true do end", 1, "a")
WRITES = [("SET", "a", 1), ("SET", "b", 1), ("MSET", "a", 1, "b", 1), ("EVAL", "return 1", 1, "b")]


@pytest.fixture(params=[1, 2])
def primary(request):
    options = "--busy-reply-threshold", "50", "--io-workers", "1"
    with running(*options, shards=request.param) as server, ManualReplica(server) as replica:
        replica.sync()
        yield server


def await_pause(server):
    until(lambda: "Pausing writes" in server.log())
    until(lambda: call(server, "SET", "{b}probe", 1).startswith(b"-BUSY "))


def test_writes_are_refused_and_their_client_can_kill_the_script(primary):
    with primary.client() as spinner, primary.client() as client, primary.client() as queued:
        queued.pipeline([("MULTI",), ("SET", "b", 1)])
        spinner.send(ENDLESS)
        await_pause(primary)
        for write in WRITES:
            with primary.client() as new:
                assert new.call(*write).startswith(b"-BUSY "), write
        assert queued.call("EXEC").startswith(b"-EXECABORT Transaction discarded because of: BUSY")
        assert client.call("MULTI") == OK
        assert client.call("SET", "b", 1).startswith(b"-BUSY ")
        assert client.call("DISCARD") == OK
        assert client.call("SCRIPT", "KILL") == OK
        assert spinner.read_reply().startswith(b"-ERR Script killed")
        assert client.call("EXISTS", "a", "b") == b":0\r\n"
        assert client.call("SET", "b", 2) == OK


def test_the_scripts_own_client_waits_for_it(primary):
    with primary.client() as spinner:
        spinner.send(ENDLESS)
        await_pause(primary)
        spinner.send(encode("SET", "b", 1))
        assert call(primary, "SCRIPT", "KILL") == OK
        assert spinner.read_reply().startswith(b"-ERR Script killed")
        assert spinner.read_reply() == OK


def test_a_write_that_was_paused_before_the_threshold_is_refused_at_it():
    options = "--busy-reply-threshold", "3000", "--io-workers", "1"
    with running(*options) as server, ManualReplica(server) as replica:
        replica.sync()
        with server.client() as spinner, server.client(PATIENCE_SECONDS) as writer:
            spinner.send(ENDLESS)
            while (reply := writer.call("SET", "b", 1)) == OK:
                time.sleep(0.01)
            assert reply.startswith(b"-BUSY ")
            assert writer.call("SCRIPT", "KILL") == OK
