from typing import final

from actors.ipc.rounds import Rounds

@final
class UnreadInput:
    """Estimates when input arrived on Unix sockets, which have no timestamps; see unread.pxd."""

    def __init__(self, rounds: Rounds) -> None: ...
    def descriptor(self) -> int: ...
