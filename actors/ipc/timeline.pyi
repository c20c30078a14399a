from collections.abc import Callable
from typing import Self, final

from actors.ipc.rounds import Rounds

SPANS_KEPT: int

@final
class Timeline:
    """One shard's handle on the times of all positions."""

    def __new__(cls, rounds: Rounds, clock: Callable[[], int] | None = None) -> Self: ...
    @property
    def fixed_until(self) -> int: ...
    def time_of(self, position: int, now_ms: int, pins: bool) -> int: ...
    def check(self) -> None: ...
