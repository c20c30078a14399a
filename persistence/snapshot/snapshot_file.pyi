from pathlib import Path
from typing import final

ENDS_INSIDE_VALUE: int
ENDS_SNAPSHOT: int

@final
class SnapshotFile:
    """A file that a thread of its own writes a snapshot to; a new one, or an old one emptied.

    checked: it ends with a checksum. flushes: the disk gets it bit by bit, not all in the end.
    backlog_max: if given, `path` is a socket, and so many bytes may wait for its reader.
    Raises OSError.
    """

    path: Path
    gentle: bool  # the thread works a quarter of the time only, since clients are served
    def __init__(self, path: Path, checked: bool, flushes: bool, backlog_max: int = 0) -> None: ...
    @property
    def is_socket(self) -> bool: ...
    @property
    def waiting(self) -> int:
        """Bytes that were given and are not in the file yet."""
    @property
    def is_busy(self) -> bool:
        """Whether something is being written or synced."""
    @property
    def written(self) -> int:
        """The length of the file."""
    @property
    def in_sync(self) -> bool:
        """Whether the problem came up when the file was synced."""
    def raise_if_failed(self) -> None:
        """Raise OSError if the file can't be written, or was given up."""
    def give_up(self) -> None:
        """Drop what waits, and what is given from now on. Never blocks."""
    def close(self) -> None:
        """Return when nothing waits any more. Twice does no harm.

        `raise_if_failed` says how it went. The disk may take its time: who has others to serve
        calls it when the file `is_busy` no longer.
        """
