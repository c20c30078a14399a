from collections.abc import Callable
from typing import final

from replication.primary.replicas import Replicas
from sessions.host.wait_link import WaitLink

@final
class Waits:
    write_offset: int
    is_frozen: bool
    def __init__(
        self, replicas: Replicas, after_drain: Callable[[Callable[[], None]], None]
    ) -> None: ...
    @property
    def pending(self) -> int: ...
    def append_writes(self, data: bytes) -> None: ...
    def count(self, offset: int, fsynced: bool) -> int: ...
    def recount(self) -> None: ...
    def fail_all(self) -> None: ...

@final
class ClientsLink(WaitLink):
    def __init__(self, waits: Waits) -> None: ...

GETACK: bytes
