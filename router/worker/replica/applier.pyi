from collections.abc import Callable
from typing import final

from replication.history import History
from replication.replica.connection import Connection
from replication.status import LinkStatus
from router.worker.host import Host

@final
class Applier:
    on_handover: Callable[[int], object] | None
    def __init__(
        self,
        host: Host,
        history: History,
        status: LinkStatus,
        connection: Connection,
        acknowledge: Callable[[], object],
    ) -> None: ...
    @property
    def is_working(self) -> bool:
        """Whether it applies its input, and is not held back by a pause or a failing disk."""
    @property
    def awaits_input(self) -> bool:
        """Whether it has applied every whole command that has arrived."""

    @property
    def is_drained(self) -> bool: ...
    async def run(self) -> None: ...
    async def between_rounds(self) -> None: ...
    async def check_disk(self) -> None: ...
