from collections.abc import Callable
from typing import final

from protocol.commands import Command
from sessions.acl.accounts import Accounts
from sessions.core.session import Session
from shards.execution.call.delegates import Delegates
from shards.execution.state.blocking import Blocking

def with_time_left(command: Command, args: list[bytes], left_ms: int) -> list[bytes]:
    """Return a blocking command's arguments with the timeout set to `left_ms`; 0 is forever."""

class Answerer: ...

@final
class Serving:
    """Serves the blocked commands of one shard."""

    accounts: Accounts | None
    on_deadline: Callable[[], None] | None
    on_answered: Callable[[], None] | None
    @property
    def blocking(self) -> Blocking: ...
    @property
    def delegates(self) -> Delegates: ...
    def expire(self) -> int:
        """Time out overdue commands. Return the next deadline in monotonic ms, or 0."""
    def leave_slots(
        self, slots: bytes, moved: Callable[[int, Session], bytes] | None = None
    ) -> None:
        """Unblock the clients that wait on slots that have migrated. `slots` has one byte per slot.

        Workers get their commands back to resubmit. Clients on the shard's own port get the error
        that `moved(slot, session)` returns, or stay blocked if `moved` is None.
        """
    @property
    def claim_waits(self) -> dict[tuple[int, bytes, bytes], object]: ...
    def is_awaited(self, database: int, name: bytes) -> bool: ...
    def retry_group_readers(self, database: int, name: bytes) -> None:
        """Retry every XREADGROUP blocked on the stream `name`, although it has no new entry."""
    def forget_link(self, link: int) -> None:
        """Drop the blocked commands of a worker that has exited. O(waiters)"""
    def register(
        self,
        id: int,
        link: int,
        database: int,
        wants: int,
        group: bytes | None,
        keys: list[bytes],
        since_ns: int = 0,
        length_min: int = 0,
    ) -> None: ...
    def count_blocked(self, slots: bytes) -> list[int]: ...
    def awaited_slots(self, slots: bytes) -> list[int]: ...
    def has_any(self, database: int, keys: list[bytes]) -> bool: ...
    def locked_awaited_keys(self, ready_in: int = -1) -> list[bytes]: ...
    def is_reserving(self, id: int) -> bool: ...
    def unregister(self, id: int) -> None: ...
    def pause(self, id: int, paused: bool) -> None: ...
    def take_answered(self) -> list[Session]:
        """Return and clear the list of clients on the shard's own port that can resume."""
