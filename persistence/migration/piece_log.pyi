from typing import final

from shards.keyspace.keyspace import Keyspace

@final
class PieceLog:
    """What a key is logged as that comes in pieces (persistence/migration/parcel)."""

    def __init__(self, keyspace: Keyspace, database: int, key: bytes) -> None: ...
