from collections.abc import Callable
from typing import final

from persistence.commit.debts import Debts
from sessions.core.dispatcher import Dispatcher
from sessions.core.session import Session

class EnvelopeError(Exception):
    """A message from a shard can't be right: nothing more of that link is taken."""

@final
class Coordinator:
    """Drives the transactions of a worker whose parts are known beforehand."""

    orders_all: bool  # every command has a position in the global order
    logged: bool  # shards write logs
    replicated: bool
    debts: Debts | None  # None: shards that have died have no logs
    on_sample: Callable[[list[bytes]], int] | None  # an EXEC's keys -> how many EXECs to skip
    incarnation: int  # actors.boot.coordinator
    unbatched: int
    commands: int
    orders_events: bool
    open_max: int  # transactions; more clients wait in front of their commands
    part_bytes_max: int  # of what one shard gets; the host sees to larger ones
    reply_bytes_max: int  # of what shards may be expected to answer to all of them
    def __init__(self, batches: Dispatcher) -> None: ...
    @property
    def open(self) -> int: ...  # begun and not ended
    def next_id(self) -> int: ...
    def next_number(self, participants: int) -> int: ...
    def give_up(self) -> None: ...  # what waits for shards that can't take part now
    def resume(self, session: Session) -> None: ...
    def trim(self) -> int: ...  # bytes that were kept and not needed since the last call
    def check(self) -> None: ...
