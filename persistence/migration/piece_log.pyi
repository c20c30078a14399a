from typing import final

from shards.keyspace.keyspace import Keyspace

@final
class PieceLog:
    """Logs the AOF commands that build a large key as its pieces arrive from another shard."""

    def __init__(self, keyspace: Keyspace, database: int, key: bytes) -> None: ...
