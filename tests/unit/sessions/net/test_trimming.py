"""When a worker returns its free pages to the kernel."""

import time
from types import SimpleNamespace

from sessions.net import client_memory
from sessions.net.client_memory import TRIM_SECONDS, ClientMemory
from sessions.net.intake import Intake


def test_an_idle_worker_keeps_returning_what_was_freed_late(monkeypatch):
    trims = []
    monkeypatch.setattr(client_memory, "list_holders", lambda *_: [])
    monkeypatch.setattr(client_memory, "in_flight_bytes", lambda _: 0)
    monkeypatch.setattr(client_memory, "review_held", lambda _: None)
    monkeypatch.setattr(client_memory, "return_free_pages", lambda: trims.append(share))
    memory = ClientMemory(SimpleNamespace(), Intake(), None, None)
    memory.trims, started = True, time.monotonic()
    for share in 0.5, 1.1, 2.0, 2.2:
        memory.check(started + share * TRIM_SECONDS)
    assert trims == [1.1, 2.2]
