from collections.abc import Callable, Mapping
from typing import Any, final

from actors.ipc.confirmations import Confirmations
from replication.primary.connection import Replica
from replication.primary.replicas import Replicas
from replication.primary.waits import Waits
from replication.stream.source import Stream
from sessions.net.poller import Poller

@final
class Confirmer:
    """Turns acknowledgements into confirmations.

    `is_changing` says whether the role or the stream is being switched, and `is_frozen` whether
    only writes may move the offset.
    """

    counts_all: Callable[[], bool]  # even replicas that cannot promise
    is_member: Callable[[Replica], bool]  # whether an election would ask it for its data
    poller: Poller | None  # reads the acknowledgements, instead of the event loop
    def __init__(
        self,
        board: Confirmations,
        settings: Mapping[str, Any],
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
        """Follow the settings and the replicas. Due several times a second."""

    def restart(self) -> None:
        """Serve no data until a replica has all of the stream so far, and a GETACK after it."""

    def history_changed(self) -> None: ...
    def acknowledged(self) -> None:
        """Pass a replica's acknowledgement on to held replies and WAIT."""

    def advance(self) -> None:
        """Finish the confirmation in flight if possible, and begin the next if one is needed."""
