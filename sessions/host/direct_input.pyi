import asyncio
from collections.abc import Callable
from typing import final

from sessions.net.poller import Poller

@final
class DirectInput:
    """Reads a transport's socket through `poller`, and passes the data to `on_data`.

    This bypasses the event loop. It does nothing if the transport has no socket or uses TLS.
    """

    def __init__(
        self, poller: Poller, transport: asyncio.Transport, on_data: Callable[[bytes], object]
    ) -> None: ...
    def close(self) -> None:
        """Hand reading back to the transport.

        Call this before pausing the transport, and when its connection is lost.
        """
