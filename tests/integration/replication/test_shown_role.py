"""Tests that a client which has seen the server's new role is served according to that role."""

from contextlib import ExitStack

import pytest

from tests.support import processes
from tests.support.patience import until
from tests.support.replicas import OK, call, follow
from tests.support.resp_client import encode

READ_ONLY = b"-READONLY You can't write against a read only replica.\r\n"
WRITE = encode("SET", "key", "value")


def clients_by_worker(server, stack):
    """Return two clients of worker 0, and one of worker 1."""
    clients = {0: [], 1: []}
    while len(clients[0]) < 2 or not clients[1]:
        client = stack.enter_context(server.client(60))
        clients[server.worker_of(client)].append(client)
    return *clients[0][:2], clients[1][0]


@pytest.mark.parametrize("question", [("ROLE",), ("INFO", "replication")], ids=["role", "info"])
@pytest.mark.parametrize("role", [b"master", b"slave"], ids=["promoted", "demoted"])
def test_a_late_worker_acts_on_a_role_that_another_has_shown(own_server, question, role):
    primary, server = own_server(), own_server(workers=2)
    if role == b"master":
        follow(server, primary)
        change = "REPLICAOF", "NO", "ONE"
    else:
        change = "REPLICAOF", "127.0.0.1", primary.port
    with ExitStack() as stack:
        admin, observer, writer = clients_by_worker(server, stack)
        with processes.stopped(server.worker_pids()[1]):
            writer.send(WRITE[:1])  # so that the worker reads this socket first
            admin.send(encode(*change))
            until(lambda: "(user request from" in server.log(3))
            observer.send(encode(*question))
            if is_shown_early := not observer.is_quiet(1.5):
                writer.send(WRITE[1:])
        assert role + b"\r\n" in observer.read_reply()
        if not is_shown_early:
            writer.send(WRITE[1:])
        assert writer.read_reply() == (OK if role == b"master" else READ_ONLY)
        assert admin.read_reply() == OK
    assert role + b"\r\n" in call(server, *question)
