"""Tests that a client which has seen a new role or link state is served according to it."""

import pytest

from tests.support.patience import until
from tests.support.replicas import OK, call, follow
from tests.support.resp_client import encode
from tests.support.servers import Configuration, Shardis

READ_ONLY = b"-READONLY You can't write against a read only replica.\r\n"
PREEMPTED_ROUTER = """
import sys, time
from router.control.publisher import Publisher
from router.main import main

refresh, published = Publisher.refresh, [(None, False, 0)]

def refresh_and_stall(self):
    refresh(self)
    replication = self._parts.replication
    shown = replication.primary, replication.is_link_up, replication.replicator.status.good_replicas
    if shown != published[0]:
        published[0] = shown
        time.sleep(0.5)

Publisher.refresh = refresh_and_stall
sys.exit(main())
"""


@pytest.fixture
def server():
    """A server whose router stalls after it has published a change, before it tells the workers."""
    server = Shardis(Configuration(workers=2))
    command = server.command()
    at = command.index("router.main")
    command[at - 1 : at + 1] = "-c", PREEMPTED_ROUTER
    server.command = lambda: command
    yield server.start()
    server.kill()


@pytest.mark.parametrize("question", [("ROLE",), ("INFO", "replication")], ids=["role", "info"])
@pytest.mark.parametrize("role", [b"master", b"slave"], ids=["promoted", "demoted"])
def test_a_write_follows_the_role_that_was_shown(own_server, server, question, role):
    primary = own_server()
    if role == b"master":
        follow(server, primary)
    target = ("NO", "ONE") if role == b"master" else ("127.0.0.1", primary.port)
    with server.client() as admin, server.client() as observer, server.client() as writer:
        assert role + b"\r\n" not in observer.call(*question)
        admin.send(encode("REPLICAOF", *target))
        until(lambda: role + b"\r\n" in observer.call(*question))
        assert writer.call("SET", "key", "value") == (OK if role == b"master" else READ_ONLY)
        assert admin.read_reply() == OK


@pytest.mark.parametrize(
    ("is_primary", "setting", "down", "up", "error"),
    [
        (True, ("min-replicas-to-write", 1), b"good_slaves:0", b"good_slaves:1", b"-NOREPLICAS "),
        (False, ("replica-serve-stale-data", "no"), b"status:down", b"status:up", b"-MASTERDOWN "),
    ],
    ids=["primary", "replica"],
)
def test_a_request_follows_the_link_that_was_shown(
    own_server, server, is_primary, setting, down, up, error
):
    peer = own_server()
    replica, primary = (peer, server) if is_primary else (server, peer)
    request = ("DEL", "key") if is_primary else ("EXISTS", "key")
    with server.client() as observer, server.client() as client:
        assert client.call("CONFIG", "SET", *setting) == OK
        assert call(replica, "REPLICAOF", "127.0.0.1", primary.port) == OK
        until(lambda: up in observer.call("INFO", "replication"))
        assert client.call(*request) == b":0\r\n"
        peer.stop()
        until(lambda: down in observer.call("INFO", "replication"))
        assert client.call(*request).startswith(error)
