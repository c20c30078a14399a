from collections.abc import Callable
from typing import final

from shards.lane.context import Context
from shards.lane.effects import Effects

@final
class Contract:
    """Detects commands that change a key without calling both `before_change` and `changed`."""

    report: Callable[[str], object] | None  # None: exit the process

    def __init__(self, effects: Effects, report: Callable[[str], object] | None = None) -> None: ...
    def detach(self) -> None: ...
    def check(self) -> None:
        """Compare the keyspace with its state at the last check. Runs after each command. O(n)"""

def watch(ctx: Context) -> Contract | None:
    """In a debug build, make the shard exit on an unreported write. Otherwise return None."""
