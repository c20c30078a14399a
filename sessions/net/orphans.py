"""Runs the remaining commands of a client whose connection has been reset.

A client may send a pipeline and disconnect without reading the replies. Redis still runs every
command that it has read, because it does so before it writes any reply. shardis may notice the
reset sooner, while some commands are still waiting, for example for another client's EXEC. To match
Redis, it keeps the session until they have run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sessions.core.session import Session

ORPHAN_SECONDS_MAX: Final = 60.0
DISCARDED_BYTES_MAX: Final = 64 << 10
"""Output is copied as it is taken, and a client may leave much of it unread."""


class Orphan:
    """Keeps a session running after its client has reset the connection.

    The commands that were already received still run, and their replies are discarded. The callback
    `close` then ends the session.
    """

    def __init__(
        self, session: Session, loop: asyncio.AbstractEventLoop, close: Callable[[Session], object]
    ) -> None:
        self._close = close
        self._timer = loop.call_later(ORPHAN_SECONDS_MAX, session.abort)
        session.driver = self
        session.end_input()

    def flush_session(self, session: Session) -> None:
        while session.take_output(DISCARDED_BYTES_MAX):
            pass
        if session.ended or session.waits_indefinitely:
            self.close_session(session)

    def close_session(self, session: Session) -> None:
        self._timer.cancel()
        self._close(session)
        session.driver = None
