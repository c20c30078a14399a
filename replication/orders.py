"""Defines the requests that the router sends to the replicator, the replication process.

The replicator carries out each request, and then replies with its `Status`.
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
    """Report the replicator's status without changing anything.

    First wait up to `drain_seconds` for the replication offset to include every write that was
    acknowledged to a client.
    """

    drain_seconds: float


@dataclass(frozen=True)
class Settle(Order):
    """A request to wait until the replication offset includes every write made so far.

    The sender must have stopped writes first.
    """


@dataclass(frozen=True)
class CatchUp(Order):
    """A request to wait until a replica has applied what it has received, unless it is paused."""


@dataclass(frozen=True)
class Listen(Order):
    """Tells the replication process to bind the Unix sockets that workers connect to.

    It is also used to bind them again if their files were deleted.
    """


@dataclass(frozen=True)
class Resume(Order):
    """Continue replication from the ID and offset that were saved with the loaded dataset."""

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
    """A request to disconnect from the primary and from all replicas.

    This keeps the replication offset from changing while a new primary is elected.
    """


@dataclass(frozen=True)
class Promote(Order):
    """Make this server a primary.

    The router keeps writes paused until the replication process has replied to this request.
    """


@dataclass(frozen=True)
class EndHistory(Order):
    """Drop the backlog and change the replication ID, because a shard has crashed.

    `crashes` is the number of shard crashes so far. `Status.crashes` reports the same number once
    this request has taken effect.
    """

    crashes: int


@dataclass(frozen=True)
class Flush(Order):
    """Wait up to `seconds` for every online replica to acknowledge all writes.

    Writes must have stopped. `Status.is_flushed` in the reply says whether the wait succeeded.
    """

    seconds: float


@dataclass(frozen=True)
class Freeze(Order):
    """A request to stop (if `frozen`) or resume sending PING and GETACK to replicas.

    Both commands advance the replication offset. If they are stopped and writes are paused, the
    offset stays constant, so replicas can catch up with it.
    """

    frozen: bool


@dataclass(frozen=True)
class RequestAcks(Order):
    """A request to add one REPLCONF GETACK to the replication stream.

    It is added even while the usual PINGs and GETACKs are suspended (see `Freeze`).
    """


@dataclass(frozen=True)
class Recognize(Order):
    """A request to count one replica's acknowledgements towards min-sync-replicas.

    The router sends it after verifying that the replica is one of the `sentinel-servers`.
    """

    client: int  # the replica's client ID, since its address may differ from the listed one


@dataclass(frozen=True)
class Inject(Order):
    """Add a command to the replication stream, for DEBUG REPLICATE."""

    args: list[bytes]


@dataclass(frozen=True)
class Sleep(Order):
    """For DEBUG SLEEP: send replicas no PINGs, and do not reconnect to a primary, for `seconds`."""

    seconds: float


@dataclass(frozen=True)
class ChangeId(Order):
    """Change the replication ID, for DEBUG CHANGE-REPL-ID."""


_BY_NAME: Final = {order.__name__: order for order in Order.__subclasses__()}
