import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, final

from sessions.core.session import Session
from sessions.host.wait_link import WaitLink
from sessions.net.poller import Poller

REPLICAS_AT: Final[dict[str, int]]
HISTORY_ENDED: Final[bytes]
RETRY_SECONDS: Final[float]

@final
class Acks(WaitLink):
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        locate: Callable[[], Awaitable[str]],
        flush: Callable[[], None],
    ) -> None: ...
    @property
    def blocked(self) -> dict[Session, object]: ...
    def bypass_router(self, session: Session, args: list[bytes]) -> bool: ...
    def block(
        self, session: Session, name: str, args: list[bytes], reply: bytes, elapsed_seconds: float
    ) -> bool: ...
    async def block_for_fsync(self, session: Session, request: Awaitable[bytes]) -> bytes: ...
    def end(self, session: Session, reply: bytes | None = None) -> bool: ...
    def unblock(self, session: Session, error: bool) -> bool: ...
    def ensure_link(self) -> None: ...
    def report_confirmations(self, worker: int, on_confirmed: Callable[[bool], None]) -> None:
        """Register `on_confirmed` for the replicator's min-sync-replicas notifications to `worker`.

        Its argument is true if the lease or the number of replicas has changed, and false if
        replicas have only confirmed more writes.
        """

    def read_directly(self, poller: Poller) -> None:
        """Read the connection to the replicator through `poller`, bypassing the event loop.

        Do nothing if there is no connection yet.
        """

    def nudge(self) -> None:
        """Wake the replicator, so that it looks for writes that no replica has confirmed yet."""
