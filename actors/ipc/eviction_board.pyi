from typing import final

@final
class EvictionBoard:
    """Shared memory in which each shard describes the keys that it would evict next."""

    def check(self) -> None: ...
