"""Tests timestamps that pack two times into one integer.

One is the time that decides which keys have expired. The other is the wall-clock time, which can be
later if a shard has fallen behind.
"""

from __future__ import annotations

import pytest

from protocol.timestamps import expiry_time, latest, timestamp_of, wall_time

NOW = 1_800_000_000_000


@pytest.mark.parametrize(("lag", "kept"), [(-5, 0), (0, 0), (8000, 8000), (10**9, 2**20 - 1)])
def test_a_timestamp_keeps_its_expiry_time_and_a_bounded_lag(lag, kept):
    timestamp = timestamp_of(NOW, NOW + lag)
    assert (expiry_time(timestamp), wall_time(timestamp)) == (NOW, NOW + kept)
    assert timestamp > NOW if kept else timestamp == NOW


def test_the_latest_of_two_takes_each_time_separately():
    assert latest(timestamp_of(NOW, NOW + 90), NOW + 10) == timestamp_of(NOW + 10, NOW + 90)
