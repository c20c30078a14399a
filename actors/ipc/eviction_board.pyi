from typing import final

from actors.ipc.page import SharedPage

@final
class EvictionBoard:
    """Shared memory in which each shard describes the keys that it would evict next."""

    def evictable_bytes(self, page: SharedPage) -> int: ...
    def withdraw(self, shard: int) -> None: ...
    def check(self) -> None: ...
