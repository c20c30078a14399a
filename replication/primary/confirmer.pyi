from collections.abc import Callable
from typing import final

from actors.ipc.confirmations import Confirmations
from protocol.settings.typed import ConfigValues
from replication.primary.connection import Replica
from replication.primary.replicas import Replicas
from replication.primary.waits import Waits
from replication.stream.source import Stream
from sessions.net.poller import Poller

@final
class Confirmer:
    """Tells the workers which writes a replica has acknowledged, for min-sync-replicas.

    It publishes that in `board`, which is shared memory. Workers delay each reply until the writes
    before it are confirmed there.

    `is_changing` returns whether the role is changing, or the replication stream is being started
    or stopped. `is_frozen` returns whether GETACK must be kept out of the stream.
    """

    is_member: Callable[[Replica], bool]  # whether a replica belongs to the Sentinel group
    poller: Poller | None  # if set, it reads the replicas' ACKs instead of the event loop
    def __init__(
        self,
        board: Confirmations,
        settings: ConfigValues,
        replicas: Replicas,
        stream: Stream,
        waits: Waits,
        *,
        is_changing: Callable[[], bool],
        is_frozen: Callable[[], bool],
    ) -> None: ...
    @property
    def is_on(self) -> bool: ...
    def refresh(self) -> None:
        """Apply changes to the settings and the replica list. Call it several times a second."""

    def restart(self) -> None:
        """Stop the workers from serving data until a replica has acknowledged a new GETACK."""

    def history_changed(self) -> None: ...
    def confirmed_offset(self) -> int | None:
        """Return the offset up to which a replica has the stream, or None without a lease."""

    def acknowledged(self, replica: Replica) -> None:
        """Handle a replica's REPLCONF ACK: release the replies and WAIT calls that it satisfies."""

    def advance(self) -> None:
        """Confirm the pending writes if a replica has them, then start waiting for newer ones."""
