from collections.abc import Callable
from typing import final

@final
class Bundler:
    """Commits the one-phase requests of a round as one transaction."""

    members_max: int
    chained_members_min: int
    clock: Callable[[], int] | None
    @property
    def recovering(self) -> int: ...  # bundles that have lost a shard, and are not released yet
    @property
    def sealed(self) -> int: ...  # bundles so far
    @property
    def bundled(self) -> int: ...  # their members
    def check(self) -> None: ...
