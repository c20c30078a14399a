from collections.abc import Callable
from typing import final

from replication.replica.round import Round
from router.worker.host import Host
from router.worker.replica.outcome import Failures
from router.worker.transactions.transaction import Transaction
from sessions.core.session import Session

class NotStarted(Exception): ...

class LargeOperands(Exception):
    keys: list[bytes]
    def __init__(self, keys: list[bytes]) -> None: ...

def is_dependent(round: Round) -> bool: ...
def failures_in(reply: bytes) -> Failures: ...

@final
class RoundRunner(Transaction):
    def __init__(
        self,
        host: Host,
        session: Session,
        round: Round,
        check: Callable[[Failures], object],
        release_input: Callable[[], None],
        *,
        may_fail: bool,
    ) -> None: ...
    @property
    def failures(self) -> Failures: ...
    def start(self, on_end: Callable[[Exception | None], object]) -> None: ...
    def give_up(self) -> None: ...
