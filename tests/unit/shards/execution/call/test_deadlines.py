"""Blocking timeouts with real clocks. A fake clock would hide a wall/monotonic mix-up."""

from __future__ import annotations

import time

import pytest

from actors.ipc.mailbox import MemoryLink
from tests.support.envelopes import requests
from tests.support.shard import new_executor, run


@pytest.mark.parametrize("command", ["BLPOP k 900", "XREAD BLOCK 900000 STREAMS s 5-0"])
def test_a_deadline_is_on_the_monotonic_clock(command: str) -> None:
    """A blocking command's timeout is measured on the monotonic clock.

    Regression: setting the system clock shortened or extended timeouts.
    """
    executor = new_executor()
    (worker, link), (_, bulk) = MemoryLink.pair("main"), MemoryLink.pair("bulk")
    executor.add_links(link, bulk)
    before_ms = time.monotonic_ns() // 1_000_000
    worker.post(requests(1, [run([command.split()], client=1)]))
    executor.service()
    deadline_ms = executor.serving.blocking.deadline_ms
    assert before_ms <= deadline_ms - 900_000 <= time.monotonic_ns() // 1_000_000

    # XREAD wakes up, finds nothing after 5-0 and blocks again.
    worker.post(requests(1, [run([["XADD", "s", "1-0", "field", "value"]], client=2)]))
    executor.service()
    assert executor.expire_waiters() == deadline_ms
