from typing import final

from shards.keyspace.keyspace import Keyspace
from shards.keyspace.zone import Zone

@final
class DefragPass:
    """Moves keys so that the gaps between them merge, in small steps."""

    def __init__(
        self, keyspace: Keyspace, force: bool = False, zone: Zone | None = None
    ) -> None: ...
    def step(self) -> bool: ...  # False once the pass is complete
    @property
    def moved(self) -> int: ...  # the number of blocks moved
    @property
    def pinned(self) -> int: ...  # keys whose value could not move at the time
    @property
    def wasted(self) -> int: ...  # resident bytes in the gaps that were found
