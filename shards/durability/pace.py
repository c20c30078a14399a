"""Limits how much of a shard's time a snapshot takes while clients are active.

A shard runs no commands while it works on a snapshot, so it works in short steps. On an idle shard,
the steps run back to back. On a busy one, they are shorter and have pauses between them.

    pace = Pace(now, commands)
    while not snapshot.step(pace.next_step_us(now, commands)):
        pace.ended(now)
        await asyncio.sleep(pace.pause_seconds)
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

    `now` is always the monotonic time in seconds. `commands` is the total number of commands that
    the shard has run, which shows how busy it is.
    """

    def __init__(self, now: float, commands: int) -> None:
        self._ended = self._counted = now
        self._commands = commands
        self.is_busy = True

    def next_step_us(self, now: float, commands: int) -> int:
        """Return how long the snapshot's next step may take, in microseconds.

        `commands` counts the commands run so far. Steps are shorter while that count rises fast.
        """
        if now - self._counted >= SERVED_SECONDS:
            self.is_busy = commands - self._commands >= SERVED_MIN
            self._commands = commands
            self._counted = now
        if not self.is_busy:
            return QUIET_STEP_US
        # Scale the step to the actual pause, so that the snapshot keeps its share of the time even
        # if the pause was longer than planned.
        return max(1, min(int((now - self._ended) * SHARE * 1e6), STEP_US_MAX))

    def ended(self, now: float) -> None:
        """Record that a step of snapshot work ended at `now`."""
        self._ended = now

    @property
    def pause_seconds(self) -> float:
        """How long to pause the snapshot between two steps, so that clients are served."""
        return PAUSE_SECONDS if self.is_busy else 0
