"""Shows the connection to the primary as a client, for CLIENT LIST and CLIENT KILL."""

from __future__ import annotations

from typing import TYPE_CHECKING

from router.worker.worker import Worker
from sessions.commands.replication import Handshake
from sessions.core.session import Session

if TYPE_CHECKING:
    from router.worker.replica.link import PrimaryLink


class PrimaryClient:
    """Drives the client session that represents the primary, for the life of one connection.

    The session exists only for CLIENT LIST and CLIENT KILL. No commands pass through it.
    """

    def __init__(self, host: Worker, link: PrimaryLink) -> None:
        self._link = link
        self._last_io = link.status.last_io
        self.session = session = host.dispatcher.open_session(host.boot.page.next_client_id())
        session.driver = self
        session.address, session.local_address = link.status.address, link.status.local_address
        session.handshake = Handshake(kind="master")
        session.become_link()

    def refresh(self, database: int) -> None:
        self.session.database = max(database, 0)
        if self._last_io != self._link.status.last_io:
            self._last_io = self._link.status.last_io
            self.session.touch()

    def flush_session(self, session: Session) -> None:
        """Do nothing: this session never has output."""

    def close_session(self, session: Session) -> None:
        session.closed_by_driver()
        self._link.disconnect()
