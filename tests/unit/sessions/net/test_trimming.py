"""When a worker returns its free pages to the kernel."""

import time
import weakref
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from actors.ipc import memory_account
from actors.ipc.pressure import DROPPABLE, Drop, Level
from sessions.net import client_memory
from sessions.net.client_memory import TRIM_SECONDS, ClientMemory
from sessions.net.intake import Intake


def test_an_idle_worker_keeps_returning_what_was_freed_late(monkeypatch):
    trims = []
    monkeypatch.setattr(client_memory, "list_holders", lambda *_: [])
    monkeypatch.setattr(client_memory, "in_flight_bytes", lambda _: 0)
    monkeypatch.setattr(client_memory, "review_backpressure", lambda _: None)
    monkeypatch.setattr(client_memory, "drop_client", lambda session: session.evict())
    monkeypatch.setattr(client_memory, "return_free_pages", lambda: trims.append(share))
    memory = ClientMemory(SimpleNamespace(), Intake(), None, None)
    memory.trims, started = True, time.monotonic()
    for share in 0.5, 1.1, 2.0, 2.2:
        memory.check(started + share * TRIM_SECONDS)
    assert trims == [1.1, 2.2]


@pytest.mark.parametrize("is_dropped", [False, True])
def test_a_closed_client_is_freed_before_the_trim(monkeypatch, is_dropped):
    """Its MULTI block lives as long as its session, so an earlier trim cannot return it."""

    class Session:
        id, kind, monitoring = 1, "normal", None

        def evict(self):
            sessions.clear()

    sessions, freed = [Session()], []
    reference = weakref.ref(sessions[0])
    board = Mock(stall_seconds=3, free_bytes=0, limit_bytes=0, level=Level.REFUSE)
    board.poll.return_value = board.read.return_value = Level.REFUSE
    board.room_until.return_value, board.is_cache_shrinking = 0, False
    board.claim_drop.return_value = Drop(1, DROPPABLE) if is_dropped else None
    monkeypatch.setattr(memory_account, "PRESSURE", board)
    for name, stub in {
        "PRESSURE": board,
        "list_holders": lambda *_: [(one, 50 << 20, 0) for one in sessions],
        "in_flight_bytes": lambda _: 0,
        "review_backpressure": lambda _: None,
        "drop_client": Session.evict,
        "return_free_pages": lambda: freed.append(reference() is None),
    }.items():
        monkeypatch.setattr(client_memory, name, stub)
    memory = ClientMemory(SimpleNamespace(), Mock(), None, None)
    memory.trims, started = True, time.monotonic()
    memory.check(started)
    sessions.clear()
    memory.check(started + 1)
    assert freed == [True] * (1 + is_dropped)
