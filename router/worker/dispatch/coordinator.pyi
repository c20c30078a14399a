from collections.abc import Callable
from typing import final

from persistence.commit.debts import Debts
from router.worker.dispatch.bundler import Bundler
from sessions.core.dispatcher import Dispatcher
from sessions.core.session import Session

@final
class Coordinator:
    """Coordinates transactions such as MSET, whose work on each shard is known in advance."""

    orders_all: bool  # every command has a position in the global order
    logged: bool  # the shards have AOFs
    replicated: bool
    debts: Debts | None  # None if dead shards have no AOF to repair
    on_sample: Callable[[list[bytes]], int] | None  # an EXEC's keys -> how many EXECs to skip
    incarnation: int  # see actors.ipc.boot.coordinator
    unbatched: int
    commands: int
    orders_events: bool
    eventless: bytes
    open_max: int  # limit on open transactions; further clients wait
    part_bytes_max: int  # limit on one shard's commands; larger ones take the slow path
    reply_bytes_max: int  # limit on the expected reply bytes of all open transactions
    def __init__(self, batches: Dispatcher) -> None: ...
    @property
    def open(self) -> int: ...  # transactions in flight
    @property
    def bundler(self) -> Bundler: ...
    def next_id(self) -> int: ...
    def next_number(self, participants: int) -> int: ...
    def give_up(self) -> None: ...  # abort transactions that wait for unavailable shards
    def resume(self, session: Session) -> None: ...
    def trim(self) -> int: ...  # free buffers unused since the last call; returns bytes
    def check(self) -> None: ...
