"""Defines the requests that the router sends to the replicator, the replication process.

The replicator answers each with its resulting `Status`.
"""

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
    """Report the status without changing anything.

    First wait up to `drain_seconds` for the offset to include all acknowledged writes.
    """

    drain_seconds: float


@dataclass(frozen=True)
class Settle(Order):
    """Wait until the replication offset matches the dataset. Writes must have stopped."""


@dataclass(frozen=True)
class Listen(Order):
    """Bind the sockets that workers connect to, if they are missing."""


@dataclass(frozen=True)
class Resume(Order):
    """Continue replication from this position, at which the loaded data files were saved."""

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

    `crashes` is the number of shard crashes so far. `Status.crashes` reports the same number once
    the old history is gone.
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
    """Treat the replica with this client ID as a member of the group.

    This applies even if sentinel-servers does not list its address.
    """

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
