from __future__ import annotations

import asyncio
from unittest.mock import Mock

from replication.primary.connection import Replica
from replication.primary.request import SyncRequest
from replication.status import SyncStats
from sessions.commands.replication import Handshake


def test_a_replica_is_stalled_only_while_its_socket_takes_nothing() -> None:
    """Otherwise repl-timeout would end a sync that is working off a large buffer."""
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
