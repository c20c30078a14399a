"""Orders from the router to the replicator. Each is answered with the resulting `Status`."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Final

from actors.ipc.messages import GiveOrder


@dataclass(frozen=True)
class Order:
    def encode(self) -> GiveOrder:
        return {"op": "replication-order", "order": type(self).__name__, "fields": asdict(self)}

    @staticmethod
    def decode(message: GiveOrder) -> Order:
        return _BY_NAME[message["order"]](**message["fields"])


@dataclass(frozen=True)
class Describe(Order):
    """Only report the status. Wait up to `drain_seconds` for it to cover acknowledged writes."""

    drain_seconds: float


@dataclass(frozen=True)
class Settle(Order):
    """Writes have stopped: bring the offset up to exactly the dataset."""


@dataclass(frozen=True)
class Listen(Order):
    """Bind the sockets that workers connect to, if they are missing."""


@dataclass(frozen=True)
class Resume(Order):
    """The dataset was loaded from files that were written at this position."""

    replid: str
    offset: int
    database: int


@dataclass(frozen=True)
class Follow(Order):
    host: str
    port: int
    failover: bool
    was_primary: bool = False


@dataclass(frozen=True)
class Detach(Order):
    """Disconnect the primary and all replicas, so that the offset stands still for an election."""


@dataclass(frozen=True)
class Promote(Order):
    """Become a primary. Writes are paused until this is answered."""


@dataclass(frozen=True)
class EndHistory(Order):
    """End the replication history, because a shard has crashed.

    `Status.crashes` repeats the count once nothing older is left.
    """

    crashes: int


@dataclass(frozen=True)
class Flush(Order):
    """Wait up to `seconds` for every replica to have all writes (`Status.is_flushed`).

    Writes have already stopped.
    """

    seconds: float


@dataclass(frozen=True)
class Freeze(Order):
    """Stop or resume adding PING and GETACK to the stream, so that replicas can catch up."""

    frozen: bool


@dataclass(frozen=True)
class RequestAcks(Order):
    """Add one GETACK to the stream, even while it is frozen."""


@dataclass(frozen=True)
class Recognize(Order):
    """Treat this replica as a member of sentinel-servers, even if its address differs."""

    client: int


@dataclass(frozen=True)
class Inject(Order):
    """Add a command to the replication stream, for DEBUG REPLICATE."""

    args: list[bytes]


@dataclass(frozen=True)
class Sleep(Order):
    """Give the replicas no sign of life for `seconds`, for DEBUG SLEEP."""

    seconds: float


@dataclass(frozen=True)
class ChangeId(Order):
    """Change the replication ID, for DEBUG CHANGE-REPL-ID."""


_BY_NAME: Final = {order.__name__: order for order in Order.__subclasses__()}
