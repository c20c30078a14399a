from collections.abc import Callable
from typing import final

from replication.primary.replicas import Replicas
from replication.stream.source import Stream
from sessions.host.wait_link import WaitLink

@final
class Waits:
    write_offset: int
    is_frozen: bool
    always_asks: bool
    asked_us: int
    clock: Callable[[], int]
    on_nudge: Callable[[], object]
    def __init__(self, replicas: Replicas, stream: Stream) -> None: ...
    @property
    def pending(self) -> int: ...
    def append_writes(self, data: bytes) -> None: ...
    def count(self, offset: int, fsynced: bool) -> int: ...
    def recount(self) -> None: ...
    @property
    def asked_offset(self) -> int: ...
    def ask(self) -> None:
        """Append REPLCONF GETACK to the replication stream."""

    def wake_holders(self, is_waiting: Callable[[int], bool] | None) -> None:
        """Wake the workers that are delaying replies for min-sync-replicas.

        `is_waiting` takes a worker's index and returns whether to wake it. If it is None, every
        such worker is woken, and checks again whether it must refuse commands.
        """

    def tick(self) -> None: ...
    def fail_all(self) -> None: ...

@final
class ClientsLink(WaitLink):
    def __init__(self, waits: Waits) -> None: ...

GETACK: bytes
