from typing import final

from actors.ipc.live_counts import LiveCounts
from shards.keyspace.keyspace import Keyspace

@final
class Census:
    """Publishes a shard's key counts in shared memory; see census.pxd."""

    def __init__(self, keyspace: Keyspace, counts: LiveCounts, shard: int) -> None: ...
    def publish(self) -> None: ...
    def before_reply(self) -> None: ...
