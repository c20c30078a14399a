import asyncio
from collections.abc import Callable
from typing import final

from sessions.net.poller import Poller

@final
class DirectInput:
    """Passes a transport's input to `on_data`. Does nothing unless that is a plain socket."""

    def __init__(
        self, poller: Poller, transport: asyncio.Transport, on_data: Callable[[bytes], object]
    ) -> None: ...
    def close(self) -> None:
        """Let the transport read again. Due before pausing it, and when its connection is lost."""
