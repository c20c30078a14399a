from typing import final

from shards.keyspace.keyspace import Keyspace

@final
class Watches:
    """Which clients watch which keys of one shard."""

    link: int  # of the worker whose client watches next
    def __init__(self, keyspace: Keyspace) -> None: ...
    def watch(self, client_id: int, database: int, key: bytes) -> None: ...
    def unchanged(self, client_id: int) -> bool: ...
    def unwatch(self, client_id: int) -> None: ...
    def leave_slots(
        self, slots: bytes
    ) -> None: ...  # a byte for each: they are another shard's now
    def forget_link(self, link: int) -> None: ...
    @property
    def figures(self) -> tuple[int, int]:
        """How many clients watch, and how many keys are watched."""
    def check(self) -> None: ...
