from array import array
from typing import final

from shards.keyspace.keyspace import Keyspace

@final
class Top:
    """Keeps the highest-ranking keys seen during a keyspace walk."""

    def best(self) -> list[tuple[int, int, bytes, int, bytes]]: ...

@final
class Survey:
    """Samples the size and traffic of a shard's slots and keys; see survey.pxd."""

    def __init__(self, keyspace: Keyspace) -> None: ...
    # Ends a sampling interval, in which `commands` commands ran in `seconds`.
    def fold(self, commands: int, seconds: float, totals: array[float] | None = None) -> None: ...
    def walk(self, budget_us: int) -> None: ...
    def slot_lines(self, totals: array[float] | None = None) -> bytes: ...  # INFO slotstats
    # (bytes, elements, type, database, key), the largest first
    def largest_keys(self) -> list[tuple[int, int, bytes, int, bytes]]: ...
    # (elements, bytes, type, database, key) of collections, the longest first
    def longest_keys(self) -> list[tuple[int, int, bytes, int, bytes]]: ...
    def looked_at(self) -> float: ...  # the percentage of keys visited so far
    # (operations per second, database, key), the busiest first
    def busiest_keys(self) -> list[tuple[float, int, bytes]]: ...
    def check(self) -> None: ...
