from typing import final

from shards.keyspace.keyspace import Keyspace

@final
class RequestSampler:
    """Samples whole requests with their keys; see request_sampler.pxd."""

    def __init__(self, ticks_per_ms: float) -> None: ...
    def begin(self) -> None: ...
    def skip(self, requests: int) -> None: ...
    def take(
        self,
    ) -> list[
        tuple[list[int], list[int], bool, bool, int, float, int, list[bytes], list[bytes] | None]
    ]: ...

def stored_keys(keyspace: Keyspace, databases: int, count: int) -> list[tuple[bytes, int]]: ...
