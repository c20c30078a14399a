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
    async def run(self) -> None: ...
    async def between_rounds(self) -> None: ...
    async def check_disk(self) -> None: ...
