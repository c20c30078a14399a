from collections.abc import Callable
from typing import Final, final

from actors.ipc.confirmations import Confirmations
from actors.ipc.rounds import Rounds
from sessions.core.dispatcher import Dispatcher

SESSION_HELD_BYTES_MAX: Final[int]
HELD_BYTES_MAX: Final[int]
CONGESTED_INPUT_BYTES_MAX: Final[int]
SENTINEL_CHANNEL: Final[bytes]

@final
class HeldReplies:
    """Holds back a worker's client output while replicas lack a write, or cannot get it yet.

    When it holds output for min-sync-replicas while `is_watched` is false, it sets that and calls
    `on_held`. `is_polled` and `on_unordered` do the same for output that waits for `rounds`.
    `nudge` tells the replicator that a shard has made progress.
    """

    rounds: Rounds | None
    on_unordered: Callable[[], object]
    is_polled: bool
    is_watched: bool
    session_bytes_max: int
    bytes_max: int
    waits: int  # how many chunks of output were held and then released
    wait_us: int  # the total time for which those chunks were held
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
        """Whether all writes are confirmed and the lease is valid, so no new reply is held."""

    def turn_on(self) -> None: ...
    def turn_off(self) -> None: ...
    def release(self) -> None:
        """Release the output and input that may go on. The caller must flush the sessions.

        If the dataset may have lost writes (its generation has changed), abandon all held output.
        """

    def expire(self, timeout_us: int) -> int:
        """Disconnect clients whose output has been held for `timeout_us`. Return their number."""

    def abandon(self, *, in_flight: bool) -> int:
        """Disconnect the clients with held output, and return how many were disconnected.

        With `in_flight`, also disconnect those whose pending replies could reveal the dataset.
        """

    def check(self) -> None: ...
