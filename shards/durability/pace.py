"""How fast a shard writes a snapshot: at once while nobody is served, else a share of its time.

    pace = Pace(now, commands)
    step_us = pace.next_step_us(now, commands)  -> work for so long,
    pace.ended(now)                             -> and then let clients be served for a while
    await asyncio.sleep(pace.pause_seconds)

The steps are short, as whoever comes during one waits for its end; and all who write do, since each
of them waits for a reply. What a step may take grows with the time since the last one, so that a
shard that comes to it late does not save more slowly.
"""

from __future__ import annotations

from typing import Final

SHARE: Final = 0.05
"""Of a shard's time, while clients are served."""
PAUSE_SECONDS: Final = 0.002
STEP_US_MAX: Final = 500
QUIET_STEP_US: Final = 1_000
"""While hardly anybody is served, one step follows the other."""
SERVED_SECONDS: Final = 0.02
SERVED_MIN: Final = 20
"""Commands in that time from which on clients count as served."""


class Pace:
    """Times are monotonic seconds; `commands` is how many have been processed at all."""

    def __init__(self, now: float, commands: int) -> None:
        self._ended = self._counted = now
        self._commands = commands
        self.is_busy = True

    def next_step_us(self, now: float, commands: int) -> int:
        """How long the next step may take, in microseconds."""
        if now - self._counted >= SERVED_SECONDS:
            self.is_busy = commands - self._commands >= SERVED_MIN
            self._commands = commands
            self._counted = now
        if not self.is_busy:
            return QUIET_STEP_US
        return max(1, min(int((now - self._ended) * SHARE * 1e6), STEP_US_MAX))

    def ended(self, now: float) -> None:
        """A step has ended."""
        self._ended = now

    @property
    def pause_seconds(self) -> float:
        """How long clients are served before the next step."""
        return PAUSE_SECONDS if self.is_busy else 0
