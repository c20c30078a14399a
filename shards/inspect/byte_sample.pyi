from typing import final

from shards.keyspace.keyspace import Keyspace

@final
class ByteSample:
    def __new__(cls, keyspace: Keyspace, count: int) -> ByteSample: ...
    @property
    def found(self) -> list[tuple[bytes, int]]: ...
    def step(self) -> bool: ...
