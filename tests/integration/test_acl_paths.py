"""ACL rules apply to every command, over TCP, TLS, a Unix socket or a shard's own port.

This includes commands that are pipelined right after AUTH or queued in MULTI.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from protocol.commands import Command, F
from router.table import full_table
from tests.support.certificates import HAS_OPENSSL
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Configuration, Shardis

pytestmark = pytest.mark.long

CLUSTER = ("--cluster-enabled", "yes")
TABLE = full_table()
AT_ONCE = ("MULTI", "EXEC", "DISCARD", "WATCH")


def call_of(command: Command) -> list[str]:
    """Return a call of `command` with the minimum number of arguments."""
    words = command.name.split("|")
    if command.name in ("REPLICAOF", "SLAVEOF"):
        return [*words, "NO", "ONE"]
    return words + ["1"] * (abs(command.arity) - len(words))


CALLS = {
    command.name: call_of(command)
    for command in TABLE
    if not command.subcommands and not command.flags & (F.INTERNAL | F.NO_AUTH)
}
QUEUED = {
    name: call
    for name, call in CALLS.items()
    if F.NO_MULTI not in TABLE[name].flags and name not in AT_ONCE
}


@pytest.fixture(scope="module", params=["tcp", "tls", "unix", "node"])
def server(request: pytest.FixtureRequest) -> Iterator[Shardis]:
    """A server with a user `nobody`, who has no permissions.

    Each test runs four times: over TCP, TLS, a Unix socket, and one shard's own port in cluster
    mode (the "node" parameter).
    """
    if request.param == "tls" and not HAS_OPENSSL:
        pytest.skip("no openssl command to make certificates with")
    at_node = request.param == "node"
    started = Shardis(
        Configuration(
            shards=3,
            extra=CLUSTER if at_node else (),
            transport="tcp" if at_node else request.param,
        )
    )
    started.start()
    with started.client() as admin:
        assert admin.call("ACL", "SETUSER", "nobody", "on", "nopass") == b"+OK\r\n"
    yield started.node(1) if at_node else started
    started.stop()


def send_all(client: RespClient, calls: list[list[str]]) -> list[bytes]:
    """Pipeline `calls` and return the replies, with the EXECABORT prefix removed from errors."""
    client.send(b"".join(encode(*call) for call in calls))
    aborted = b"EXECABORT Transaction discarded because of: "
    return [client.read_reply(10.0).replace(aborted, b"") for _ in calls]


def test_nothing_is_served_behind_auth(server: Shardis) -> None:
    """AUTH applies to the commands that follow it in the same pipeline.

    Here it switches to a user with no permissions, so they must all get NOPERM.
    """
    with server.client() as client:
        replies = send_all(client, [["AUTH", "nobody", "x"], *CALLS.values()])[1:]
    refused = b"-NOPERM User nobody has no permissions to run the '"
    served = [
        name for name, reply in zip(CALLS, replies, strict=True) if not reply.startswith(refused)
    ]
    assert not served


def test_nothing_is_served_before_auth(server: Shardis) -> None:
    with server.client() as admin:
        admin.call("ACL", "SETUSER", "default", "resetpass", ">x")
        try:
            with server.connect(10.0) as client:
                # All replies at once would exceed the output limit that applies before AUTH.
                calls, replies = list(CALLS.values()), []
                for at in range(0, len(calls), 100):
                    replies += send_all(client, calls[at : at + 100])
        finally:
            assert admin.call("ACL", "SETUSER", "default", "nopass") == b"+OK\r\n"
    assert set(replies) == {b"-NOAUTH Authentication required.\r\n"}


def test_nothing_is_served_by_exec_once_the_rights_are_lost(server: Shardis) -> None:
    with server.client() as admin, server.client() as client:
        admin.call("ACL", "SETUSER", "loser", "on", "nopass", "+@all", "~*", "&*")
        client.call("AUTH", "loser", "x")
        assert client.call("MULTI") == b"+OK\r\n"
        replies = send_all(client, list(QUEUED.values()))
        answers = zip(QUEUED, replies, strict=True)
        refused = [name for name, reply in answers if reply != b"+QUEUED\r\n"]
        if refused:  # a shard's own port refuses keys of other slots
            client.call("DISCARD")
            client.call("MULTI")
            send_all(client, [call for name, call in QUEUED.items() if name not in refused])
        assert len(refused) < len(QUEUED) / 2
        admin.call("ACL", "SETUSER", "loser", "-@all", "+exec")
        reply = client.call("EXEC")
    queued = len(QUEUED) - len(refused)
    assert reply.startswith(b"*%d\r\n" % queued)
    assert reply.count(b"-NOPERM ACLs rules changed between") == queued
