"""CLIENT PAUSE as the router keeps it: one pause for the whole server."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from sessions.host.clients import PAUSE_MODES

INDEFINITE_SECONDS: Final = 365 * 86400.0


@dataclass(slots=True)
class ClientPause:
    """What is paused until when. A second pause makes the first one longer or stricter, never less.

    Processes end it by themselves when its time has come; all of them have the same clock.
    """

    mode: str = ""
    until: float = 0.0  # by the clock, in seconds
    clock: Callable[[], float] = time.monotonic
    holds: dict[str, float] = field(default_factory=dict)  # the server's own: reason -> end

    @property
    def is_held(self) -> bool:
        return any(until > self.clock() for until in self.holds.values())

    def hold(self, reason: str, seconds: float | None = None) -> None:
        """Pause writes for a failover or the like, which CLIENT UNPAUSE does not end."""
        self.holds[reason] = self.clock() + (INDEFINITE_SECONDS if seconds is None else seconds)

    @property
    def state(self) -> tuple[str, float]:
        """What a process has to be told: mode and end, ("", 0) when nothing is paused."""
        if self.until <= self.clock():
            self.end()
        if self.is_held:
            return self.mode or "write", max(self.until, *self.holds.values())
        return self.mode, self.until

    def extend(self, mode: str, seconds: float) -> None:
        """Pause in this mode for so long from now on."""
        before, until = (self.mode, self.until) if self.until > self.clock() else ("", 0.0)
        self.mode = max(before, mode, key=PAUSE_MODES.index)
        self.until = max(until, self.clock() + seconds)

    def end(self) -> None:
        """Let all clients go on."""
        self.mode, self.until = "", 0.0
