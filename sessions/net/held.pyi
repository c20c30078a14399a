from collections.abc import Callable
from typing import Final, final

from actors.ipc.confirmations import Confirmations
from sessions.core.dispatcher import Dispatcher

SESSION_HELD_BYTES_MAX: Final[int]
HELD_BYTES_MAX: Final[int]
SENTINEL_CHANNEL: Final[bytes]

@final
class HeldReplies:
    """`on_held` is called when output is held while `is_watched` is false. It then becomes true.

    `nudge` tells the replicator that a shard has made progress.
    """

    is_watched: bool
    session_bytes_max: int
    bytes_max: int
    waits: int  # stretches that were released
    wait_us: int  # their total time
    timeouts: int
    def __init__(
        self,
        board: Confirmations,
        worker: int,
        dispatcher: Dispatcher,
        on_held: Callable[[], object],
        nudge: Callable[[], object],
    ) -> None: ...
    @property
    def is_on(self) -> bool: ...
    @property
    def bytes(self) -> int: ...
    @property
    def clients(self) -> int: ...
    @property
    def is_empty(self) -> bool: ...
    @property
    def is_confirmed(self) -> bool:
        """Whether any reply could be sent now."""

    def turn_on(self) -> None: ...
    def turn_off(self) -> None: ...
    def release(self) -> None:
        """Free the confirmed output, or abandon all in a new generation. The caller flushes."""

    def expire(self, timeout_us: int) -> int:
        """Disconnect the clients whose output has waited so long. Returns their number."""

    def abandon(self, *, in_flight: bool) -> int:
        """Disconnect the clients with held output, and optionally those that await data."""

    def check(self) -> None: ...
