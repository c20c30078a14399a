"""Detect a container's init process, which exits with the command that it has started."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Final

INITS: Final = ("tini", "docker-init", "podman-init", "dumb-init", "catatonit")
PARENT_FIELD, STARTED_FIELD = 1, 19  # of /proc/PID/stat, after the name


def waiting_init() -> str | None:
    """The name of our parent, if it is such a process and has not merely adopted us."""
    parent = os.getppid()
    try:
        name = Path(f"/proc/{parent}/comm").read_text(errors="replace").strip()
    except OSError:
        return None
    return name if name.startswith(INITS) and _first_child(parent) == os.getpid() else None


def _first_child(parent: int) -> int | None:
    children = []
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with contextlib.suppress(OSError, IndexError):  # it has just exited
            fields = Path("/proc", pid, "stat").read_bytes().rpartition(b")")[2].split()
            if int(fields[PARENT_FIELD]) == parent:
                children.append((int(fields[STARTED_FIELD]), int(pid)))
    return min(children)[1] if children else None
