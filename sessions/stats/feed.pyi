from collections.abc import Callable, Sequence
from typing import Any, final

from protocol.table import NativeTable

@final
class Feed:
    """Buffers one process's MONITOR lines; see feed.pxd."""

    on: bool  # a MONITOR client is connected
    bytes_max: int  # buffer limit; on overflow all lines are dropped, and `take` reports it
    on_due: Callable[[], Any] | None  # called when lines become available
    def __init__(self, table: NativeTable) -> None: ...
    @property
    def size(self) -> int: ...  # of the final lines
    @property
    def is_behind(self) -> bool: ...  # whether clients should wait for `take`
    def note_arguments(self, id: int, source: bytes, database: int, args: list[bytes]) -> None:
        """Record a command that no session has parsed, such as a script's or an EXEC's.

        `id` is the command's ID. `source` is the client's address as MONITOR shows it, or b"lua".
        """
    def settle_all(self) -> None: ...  # make all provisional lines final
    def take(self, bytes_max: int = ...) -> tuple[bytes, int, bool]:
        """Remove the oldest lines, up to about `bytes_max`, and return (lines, until_ns, lost).

        If that limit was exceeded, `until_ns` is the time of the last line returned. Otherwise it
        is 0. `lost` is true if lines were dropped because the buffer overflowed.
        """
    def cut(self, start: int) -> bytes: ...
    def replay(self, lines: bytes) -> None: ...
    def discard(self) -> None: ...
    def check(self) -> None: ...

def merge(sources: Sequence[bytes], until_ns: int) -> tuple[bytes, bytes]:
    """Merge several processes' lines by time. Return (lines up to `until_ns`, later lines)."""

def text(lines: bytes, since_ns: int) -> bytes:
    """Return the lines recorded at or after `since_ns`, as RESP to send to a MONITOR client."""
