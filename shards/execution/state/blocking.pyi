from typing import final

from shards.keyspace.keyspace import Keyspace

@final
class Blocking:
    """The clients blocked on keys. The mutating methods are exposed only for tests."""

    def __init__(self, keyspace: Keyspace) -> None: ...
    @property
    def waiters(self) -> int: ...
    @property
    def clients(self) -> int:
        """The number of blocked clients, excluding waits registered by workers."""
    @property
    def waited_keys(self) -> int:
        """The number of keys with waiters."""
    @property
    def removal_keys(self) -> int:
        """The number of keys with a waiter that also wakes on deletion."""
    @property
    def deadline_ms(self) -> int:
        """The earliest deadline, or 0 if there is none."""
    @property
    def listens(self) -> bool: ...
    def rest(self) -> None:
        """Stop observing the keyspace if there are no waiters."""
    def add(
        self,
        owner: int,
        database: int,
        keys: list[bytes],
        wants: int,
        deadline_ms: int = 0,
        on_removal: bool = False,
    ) -> None: ...
    def remove(self, owner: int) -> bool: ...
    def expired(self, now_ms: int) -> int | None:
        """Return the `owner` ID of a waiter that has timed out, or None if there is none."""
    def take_ready(self) -> list[tuple[int, bytes, list[int]]]:
        """Return and clear the ready keys, each as (database, key, waiting owners)."""
    def owners(self, database: int, key: bytes) -> list[int]: ...
    def check(self) -> None:
        """Raise AssertionError if an invariant is broken. O(n)"""
