from collections.abc import Collection, Iterable
from typing import Any, final

from shards.keyspace.keyspace import Keyspace

SHARES: int
CHANGES: int
READS_ALL: int
ALONE: int

@final
class Ticket:
    """What a transaction, or a command that waits, holds or waits for; see `Locks.ticket`."""

    @property
    def owner(self) -> Any: ...
    @property
    def count(self) -> int: ...
    @property
    def missing(self) -> int: ...
    @property
    def granted(self) -> bool: ...

@final
class Locks:
    """All locks of one shard."""

    def __init__(self, keyspace: Keyspace) -> None: ...
    @property
    def tickets(self) -> int: ...
    def ticket(self, keys: dict[bytes, bool], mode: int, owner: Any) -> Ticket: ...
    def request(self, ticket: Ticket) -> bool: ...
    def extend(self, ticket: Ticket, more: Ticket) -> bool: ...
    def release(self, ticket: Ticket) -> list[Ticket]: ...
    def is_locked(self, key: bytes) -> bool: ...
    @property
    def has_whole(self) -> bool: ...  # a ticket has the whole shard, alone or against changes
    def concerns_slots(
        self, slots: Iterable[int]
    ) -> bool: ...  # a ticket holds or wants a key of one
    def check(self, tickets: Collection[Ticket]) -> None: ...
