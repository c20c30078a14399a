"""Tests that a client which has seen the server's new role is served according to that role."""

import pytest

from tests.support.patience import until
from tests.support.replicas import OK, follow
from tests.support.resp_client import encode
from tests.support.servers import Configuration, Shardis

READ_ONLY = b"-READONLY You can't write against a read only replica.\r\n"
PREEMPTED_ROUTER = """
import sys, time
from router.control.publisher import Publisher
from router.main import main

refresh, published = Publisher.refresh, [None]

def refresh_and_stall(self):
    refresh(self)
    if (primary := self._parts.replication.primary) != published[0]:
        published[0] = primary
        time.sleep(0.5)

Publisher.refresh = refresh_and_stall
sys.exit(main())
"""


@pytest.fixture
def server():
    """A server whose router stalls after it has published a role, before it tells the workers."""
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
