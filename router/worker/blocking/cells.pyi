import asyncio
from typing import Final, final

from router.worker.dispatch.dispatch import WorkerDispatcher

STALE_SECONDS: Final[float]

@final
class Cells:
    """Allocates the shared-memory cells that decide which process ends a blocked command's wait.

    See "Delegation" in docs/internals/blocking.md.
    """

    count_max: int
    def __init__(self, dispatcher: WorkerDispatcher, loop: asyncio.AbstractEventLoop) -> None: ...
    def __len__(self) -> int: ...
    def check(self) -> None: ...
