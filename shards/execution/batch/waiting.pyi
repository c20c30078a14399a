from typing import Any, final

from persistence.migration.parcel import Parcel
from shards.lane.context import Context

@final
class Transaction:
    """What a shard knows of a transaction whose locks it has granted."""

    @property
    def id(self) -> int: ...
    @property
    def link(self) -> int: ...
    @property
    def committed(self) -> bool: ...
    @property
    def borrowed(self) -> dict[bytes, Parcel]: ...
    @property
    def lent(self) -> dict[bytes, Any]: ...
    def borrow(self, ctx: Context, key: bytes, piece: bytes) -> None: ...
