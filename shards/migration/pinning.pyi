from collections.abc import Iterator
from typing import final

from shards.keyspace.keyspace import Keyspace

PENDING_WALKED_MAX: int

@final
class PinnedPages:
    def __new__(cls, keyspace: Keyspace) -> PinnedPages: ...
    @property
    def size(self) -> int: ...
    def add_slot(self, slot: int) -> Iterator[bool]: ...
    def check(self) -> None: ...
