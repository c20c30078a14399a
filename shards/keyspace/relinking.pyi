from typing import final

from shards.keyspace.keyspace import Keyspace

@final
class Relinker:
    """Moves entries to the tables of their new slots; see relinking.pyx."""

    def __init__(self, keyspace: Keyspace) -> None: ...
    @property
    def moved(self) -> int: ...
    @property
    def is_blocked(self) -> bool: ...
    def step(self, budget_us: int) -> bool: ...
