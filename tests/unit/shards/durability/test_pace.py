"""How much time a shard spends on saving, with a fake clock."""

from __future__ import annotations

import pytest

from shards.durability.pace import (
    PAUSE_SECONDS,
    SERVED_MIN,
    SERVED_SECONDS,
    SHARE,
    STEP_US_MAX,
    Pace,
)


def share_of_saving(rate: float, late_seconds: float = 0.0) -> float:
    """Return the fraction of its time that a shard spends on a background save.

    The shard serves `rate` commands a second. It saves in short steps, and each pause between them
    lasts `late_seconds` longer than planned.
    """
    now = 100.0
    worked = 0.0
    pace = Pace(now, 0)
    while now < 105.0:
        step = pace.next_step_us(now, int((now - 100) * rate)) / 1e6
        worked += step
        now += step
        pace.ended(now)
        now += pace.pause_seconds + late_seconds
    return worked / (now - 100)


@pytest.mark.parametrize("late_seconds", [0.0, 0.002])
def test_a_busy_shard_saves_for_a_fixed_share_of_its_time(late_seconds: float) -> None:
    share = share_of_saving(2 * SERVED_MIN / SERVED_SECONDS, late_seconds)
    assert 0.8 * SHARE < share <= SHARE


def test_a_shard_that_serves_hardly_anybody_does_little_else() -> None:
    assert share_of_saving(0.5 * SERVED_MIN / SERVED_SECONDS) > 0.95


def test_however_late_a_busy_shard_is_its_steps_stay_short() -> None:
    pace = Pace(0.0, 0)
    assert pace.next_step_us(10.0, SERVED_MIN) == STEP_US_MAX
    pace.ended(10.0)
    assert pace.next_step_us(10.0, SERVED_MIN) == 1
    assert pace.pause_seconds == PAUSE_SECONDS
