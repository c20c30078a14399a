import asyncio
from typing import Final, final

from router.worker.dispatch.dispatch import WorkerDispatcher

STALE_SECONDS: Final[float]

@final
class Cells:
    """A worker's cells in shared memory."""

    count_max: int
    def __init__(self, dispatcher: WorkerDispatcher, loop: asyncio.AbstractEventLoop) -> None: ...
    def __len__(self) -> int: ...
    def check(self) -> None: ...
