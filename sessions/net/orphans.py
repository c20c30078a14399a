"""Runs the remaining commands of a client whose connection has been reset.

Redis executes all the commands that it has read before it writes any reply. Here a command may have
to wait for the router or for another client's EXEC. Meanwhile, writing an earlier reply may reveal
that the connection is closed, and the waiting commands must still run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sessions.core.session import Session

ORPHAN_SECONDS_MAX: Final = 60.0


class Orphan:
    """Replaces a connection that the client has reset, so that commands already read still run.

    Their replies are discarded. Afterwards, `close` is called to end the session.
    """

    def __init__(
        self, session: Session, loop: asyncio.AbstractEventLoop, close: Callable[[Session], object]
    ) -> None:
        self._close = close
        self._timer = loop.call_later(ORPHAN_SECONDS_MAX, session.abort)
        session.driver = self
        session.end_input()

    def flush_session(self, session: Session) -> None:
        session.take_output()
        if session.ended or session.waits_indefinitely:
            self.close_session(session)

    def close_session(self, session: Session) -> None:
        self._timer.cancel()
        self._close(session)
        session.driver = None
