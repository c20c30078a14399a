from collections.abc import Callable, Sequence
from typing import Any, final

from protocol.table import NativeTable

@final
class Feed:
    """The lines of one process for clients that monitor; see feed.pxd."""

    on: bool  # somebody monitors
    bytes_max: int  # of lines that nobody has taken; with more, all are lost, which `take` tells
    on_due: Callable[[], Any] | None  # there is something to take again
    def __init__(self, table: NativeTable) -> None: ...
    def note_arguments(self, id: int, source: bytes, database: int, args: list[bytes]) -> None:
        """A command runs that no session has scanned; `source`: its client, or b"lua"."""
    def settle_all(self) -> None: ...  # the lines noted so count from now on
    def take(self, bytes_max: int = ...) -> tuple[bytes, int, bool]:
        """The lines so far; the time until which these are all, 0: now; whether some were lost."""
    def cut(self, start: int) -> bytes: ...
    def replay(self, lines: bytes) -> None: ...
    def check(self) -> None: ...

def merge(sources: Sequence[bytes], until_ns: int) -> tuple[bytes, bytes]:
    """Lines of several processes in the order of their time; and those that are later."""

def text(lines: bytes, since_ns: int) -> bytes:
    """What a client is shown of these lines that began to monitor at this time."""
