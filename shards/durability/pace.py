"""Paces a shard's snapshot: it runs at full speed on an idle shard, and is throttled under load.

    pace = Pace(now, commands)                     `commands` counts the commands run so far
    step_us = pace.next_step_us(now, commands)     work on the snapshot for this long,
    pace.ended(now)
    await asyncio.sleep(pace.pause_seconds)        then serve clients for a while

Steps are short, because the shard runs no commands during a step. Under load, a step's length is
proportional to the time since the previous step, up to a limit. The snapshot thus keeps its share
of the time even if a pause lasts longer than planned.
"""

from __future__ import annotations

from typing import Final

SHARE: Final = 0.05
"""The share of a shard's time for the snapshot while clients are active."""
PAUSE_SECONDS: Final = 0.002
STEP_US_MAX: Final = 500
QUIET_STEP_US: Final = 1_000
"""The step length on a nearly idle shard, where steps run back to back."""
SERVED_SECONDS: Final = 0.02
SERVED_MIN: Final = 20
"""The shard counts as busy if it runs at least this many commands in SERVED_SECONDS."""


class Pace:
    """Decides how long each step of a snapshot may take, and how long to pause between steps.

    In all methods, `now` is the monotonic time in seconds, and `commands` is the number of commands
    that the shard has processed so far.
    """

    def __init__(self, now: float, commands: int) -> None:
        self._ended = self._counted = now
        self._commands = commands
        self.is_busy = True

    def next_step_us(self, now: float, commands: int) -> int:
        """Return how long the snapshot's next step may take, in microseconds.

        `commands` is the total number of commands that the shard has run. If that total is rising
        fast, the shard counts as busy, and the step is limited to a share of the time since the
        last step.
        """
        if now - self._counted >= SERVED_SECONDS:
            self.is_busy = commands - self._commands >= SERVED_MIN
            self._commands = commands
            self._counted = now
        if not self.is_busy:
            return QUIET_STEP_US
        return max(1, min(int((now - self._ended) * SHARE * 1e6), STEP_US_MAX))

    def ended(self, now: float) -> None:
        """Record that a step of snapshot work ended at `now`."""
        self._ended = now

    @property
    def pause_seconds(self) -> float:
        """How long to pause the snapshot between two steps, so that clients are served."""
        return PAUSE_SECONDS if self.is_busy else 0
