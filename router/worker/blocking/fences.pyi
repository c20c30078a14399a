from typing import final

from router.worker.transactions.transaction import Pool, Transaction
from sessions.core.session import Session

@final
class Fence(Transaction):
    """The wait of one command."""

@final
class Fences:
    """A worker's blocked moves, and its clients that wait for those of any worker."""

    def __init__(self, pool: Pool) -> None: ...
    def count_move(self, source: int, target: int, change: int) -> None: ...
    def has_move_between(self, keys: list[bytes]) -> bool: ...
    def stops(self, session: Session, slots: list[int]) -> bool: ...
    def give_up(self) -> None: ...
