"""Tests ACL checks of scripts that several clients send as one restricted user.

The server may run these scripts in one batch, but ACL LOG must still attribute each denial to the
right client.
"""

from __future__ import annotations

import os
import signal
from contextlib import ExitStack

from tests.support.resp_client import encode

SCRIPT = (
    "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2]) return redis.pcall('GET', ARGV[1])"
)


def run_together(server, keys_read):
    """Make several clients each run a script at the same time, as a user with limited keys.

    Client n's script reads `keys_read[n]`, but the ACL allows only the keys a and b. Return the
    list of replies, and the reply to ACL LOG.
    """
    (worker,) = server.worker_pids().values()
    with ExitStack() as stack:
        admin = stack.enter_context(server.client())
        admin.call("ACL", "SETUSER", "app", "on", "nopass", "+@all", "~[ab]")
        clients = [stack.enter_context(server.client()) for _ in keys_read]
        for number, client in enumerate(clients):
            client.call("HELLO", 2, "AUTH", "app", "x", "SETNAME", f"client{number}")
        os.kill(worker, signal.SIGSTOP)  # so that it reads all the scripts at once
        try:
            for client, key in zip(clients, keys_read, strict=True):
                client.send(encode("EVAL", SCRIPT, 2, "a", "b", key))
        finally:
            os.kill(worker, signal.SIGCONT)
        return [client.read_reply() for client in clients], admin.call("ACL", "LOG")


def test_clients_of_one_user_share_a_batch(own_server):
    server = own_server(shards=2, workers=1)
    replies, log = run_together(server, ["a"] * 9)
    assert sorted(replies) == [b"$1\r\n%d\r\n" % number for number in range(1, 10)]
    assert log == b"*0\r\n"
    assert int(server.info("batching").partition("\nbatches:")[2].split()[0]) < 9


def test_a_denial_shows_in_the_log_within_its_exec(own_server):
    with own_server(shards=2, workers=1).client() as client:
        client.call("ACL", "SETUSER", "default", "resetkeys", "~[ab]")
        block = [("MULTI",), ("EVAL", SCRIPT, 2, "a", "b", "secret"), ("ACL", "LOG"), ("EXEC",)]
        assert b"object\r\n$6\r\nsecret\r\n" in client.pipeline(block)[-1]


def test_a_denial_is_logged_once_for_its_client(own_server):
    server = own_server(shards=2, workers=1)
    replies, log = run_together(server, ["a"] * 4 + ["secret"] + ["a"] * 4)
    assert [b"No permissions" in reply for reply in replies] == [n == 4 for n in range(9)]
    assert log.startswith(b"*1\r\n")
    assert b"count\r\n:1\r\n" in log
    assert b" name=client4 " in log
    with server.client() as client:
        assert client.call("MGET", "a", "b") == b"*2\r\n$1\r\n9\r\n$1\r\n9\r\n"
