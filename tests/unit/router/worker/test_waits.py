"""Tests `Waits`, which measures how long a command waits for other processes.

That time is excluded from the command's duration. Overlapping waits count once.
"""

from __future__ import annotations

import itertools
import time

import pytest

from router.control.supervisor.fanout import Waits


def test_waits_that_overlap_count_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "perf_counter_ns", itertools.count(0, 10).__next__)
    waits = Waits()
    with waits, waits:
        pass
    assert waits.ns == 10
    with waits:
        pass
    assert waits.ns == 20
