"""Whether a server uses a directory, whose files then are not for others to replace."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Final

from shardctl.common.options import refuse

PROCESSES: Final = Path("/proc")
SERVERS: Final = ("shardis-", "redis-server")
"""How the names of their processes begin."""


def server_in(directory: Path) -> int:
    """The process of a server of this machine whose data are there; 0: none that we may see.

    A server's working directory is its `dir`. O(processes)
    """
    from persistence.aof.log_layout import place_of
    from persistence.files.layout import LayoutError

    for process in PROCESSES.glob("[0-9]*"):
        with contextlib.suppress(OSError, LayoutError):  # it has ended, or is somebody else's
            if (process / "comm").read_text(errors="replace").startswith(SERVERS) and (
                os.path.samefile(process / "cwd", directory)
                or os.path.samefile(place_of(process / "cwd"), directory)
            ):
                return int(process.name)
    return 0


def require_stopped(directory: Path) -> None:
    """End with the reason if a server runs there: it would go on in files that don't count."""
    if pid := server_in(directory):
        refuse(f"{directory} is in use by a server (pid {pid}). Stop it first.")
