from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from replication.primary.connection import Replica
from replication.primary.request import SyncRequest
from replication.replica.connection import Connection
from replication.status import LinkStatus, SyncStats
from sessions.commands.replication import Handshake


def test_a_replica_is_stalled_only_while_its_socket_takes_nothing() -> None:
    """A replica that reads slowly does not count as stalled.

    If it did, repl-timeout would abort a large sync.
    """
    transport = Mock(asyncio.Transport)
    transport.is_closing.return_value = False
    request = SyncRequest(1, "", Handshake(), "?", -1)
    replica = Replica(Mock(stats=SyncStats()), request, b"", None)
    replica.connection_made(transport)

    def stalled_seconds(now: float, buffered_bytes: int) -> int:
        transport.get_write_buffer_size.return_value = buffered_bytes
        return round(replica.stalled_seconds(now))

    replica.send(bytes(1000))
    replica.pause_writing()
    start = replica.full_since
    assert start is not None
    assert stalled_seconds(start + 5, 1000) == 5
    replica.send(bytes(1000))
    assert stalled_seconds(start + 10, 2000) == 10
    assert stalled_seconds(start + 15, 1999) == 0
    assert stalled_seconds(start + 20, 1999) == 5
    replica.resume_writing()
    assert stalled_seconds(start + 25, 1999) == 0


@pytest.mark.parametrize("host", ["192.0.2.1", "2001:db8::1", "fe80::1%1"])
def test_it_connects_to_the_address_that_was_looked_up(host, monkeypatch):
    settings = {"tls-replication": False, "bind-source-addr": "", "repl-timeout": 60}
    tried = []

    async def connect(factory, ip, port, **_):
        tried.append(ip)

    async def scenario():
        monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", connect)
        await Connection(LinkStatus()).open((host, 1), settings)

    asyncio.run(scenario())
    assert tried == [host]
