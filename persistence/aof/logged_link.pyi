from typing import final

from actors.ipc.mailbox import Link
from persistence.aof.log import Log
from shards.keyspace.census import Census

@final
class LoggedLink(Link):
    """`inner` as it is, but for when messages leave."""

    inner: Link
    def __init__(self, inner: Link, log: Log, census: Census | None = None) -> None: ...
    def release(self) -> bool:
        """Send what need not wait any more; True: there was some, and the link must be served."""
    def hold(self) -> None:
        """Send nothing more until `let_go` was called as often."""
    def let_go(self) -> bool:
        """True: something was sent, and the link must be served."""
    def fileno(self) -> int: ...
    def close(self) -> None: ...
