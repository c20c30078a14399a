"""Sets up the Unix socket through which shards connect to the replication process.

1. That process turns replication on by listening at `stream_path`.
2. Each shard connects, and passes a shared ring buffer in which it records its writes.
3. From then on, the connection carries only wake-ups. It closes when either side stops or dies.
"""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Final, TypedDict

from actors.ipc.page import ROOM_FOR_SHARDS

WAKEUPS_AT_ONCE: Final = 4096


class SnapshotReply(TypedDict):
    error: str
    directory: str  # where to write the temporary RDB file, unless the sync is diskless
    checked: bool  # whether rdbchecksum is on
    sizes: list[list[tuple[int, int, int]]]  # by shard: (database, keys, keys with a TTL)


def stream_path(directory: str) -> Path:
    return Path(directory, "stream")


def record_from_boot(directory: str) -> None:
    """Make newly started shards buffer their writes until the replication process connects.

    This creates an empty file in `directory`, at the path where that process's socket will be. A
    shard looks for the file when it starts.
    """
    stream_path(directory).touch()


def listen(path: Path) -> socket.socket:
    """Listen on a non-blocking Unix socket that atomically replaces `path`. Raises OSError."""
    listener = socket.socket(socket.AF_UNIX)
    temporary = path.with_name("new")
    try:
        temporary.unlink(missing_ok=True)
        listener.bind(str(temporary))
        listener.listen(ROOM_FOR_SHARDS)
        listener.setblocking(False)
        temporary.rename(path)
    except OSError:
        listener.close()
        raise
    return listener


def read_wakeups(connection: socket.socket) -> bool:
    """Discard the pending wake-up bytes on a socket. Return False if the peer has closed it."""
    try:
        while connection.recv(WAKEUPS_AT_ONCE):
            pass
    except BlockingIOError:
        return True
    except ConnectionError:
        pass
    return False
