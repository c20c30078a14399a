from pathlib import Path
from typing import final

ENDS_INSIDE_VALUE: int
ENDS_SNAPSHOT: int

@final
class SnapshotFile:
    """Creates or truncates a snapshot file, and writes it from its own thread. Raises OSError.

    checked: append a checksum.
    flushes: flush to disk incrementally, instead of all at the end.
    backlog_max: if nonzero, `path` is a socket, and this many bytes may queue for its reader.
    """

    path: Path
    gentle: bool  # set while clients are active: the thread then works a quarter of the time
    def __init__(self, path: Path, checked: bool, flushes: bool, backlog_max: int = 0) -> None: ...
    @property
    def is_socket(self) -> bool: ...
    @property
    def waiting(self) -> int:
        """The bytes queued but not yet written."""
    @property
    def is_busy(self) -> bool:
        """Whether a write or fsync is in progress."""
    @property
    def written(self) -> int:
        """The length of the file."""
    @property
    def in_sync(self) -> bool:
        """Whether the error that `raise_if_failed` reports came from an fsync, not a write."""
    def raise_if_failed(self) -> None:
        """Raise OSError if writing has failed or was aborted."""
    def give_up(self) -> None:
        """Abort: discard queued and future data. Never blocks."""
    def close(self) -> None:
        """Wait until all queued data is written. Idempotent.

        Check the result with `raise_if_failed`. This can block on the disk, so a caller that serves
        clients should wait until `is_busy` is false.
        """
