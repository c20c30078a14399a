from collections.abc import Iterable
from typing import final

from protocol.table import NativeTable

@final
class Routing:
    """Decides which shards run a replicated command; see routing.pxd."""

    def __init__(self, table: NativeTable, databases: int) -> None: ...
    large: set[bytes]
    is_ordered: bool
    def set_slots(self, ranges: Iterable[tuple[int, int, int]], shard_count: int) -> None: ...
