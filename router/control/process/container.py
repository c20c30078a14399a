"""Detects whether the container would stop if this process exited.

That happens under an init such as tini, or a shell script that runs as PID 1. A live upgrade is
refused there, because it ends this process.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Final, NamedTuple

PROC: Final = Path("/proc")
INITS: Final = ("tini", "docker-init", "podman-init", "dumb-init", "catatonit")
WRAPPERS: Final = ("sh", "ash", "bash", "dash", "ksh", "zsh", "su", "runuser", "sudo")
# Field indexes in /proc/PID/stat, counted from the field after the process name.
PARENT_FIELD, SESSION_FIELD, STARTED_FIELD = 1, 3, 19


class Process(NamedTuple):
    started: int
    pid: int
    parent: int
    session: int
    name: str


def waiting_init() -> str | None:
    """Return the name of the container's init process if it would exit when this one does.

    For example, return "tini" if tini started this server, directly or through wrapper scripts. A
    shell script that runs as PID 1 also counts as an init. Return None if there is no such process.
    """
    pid, processes = os.getpid(), _processes()
    while (child := processes.get(pid)) and (parent := processes.get(child.parent)):
        children = [one for one in processes.values() if one.parent == parent.pid]
        # An init waits for its oldest child, and a script for its youngest.
        if parent.name.startswith(INITS):
            return parent.name if child == min(children) else None
        if child != max(children) or not _is_wrapper(parent.pid):
            return None
        if parent.pid == 1:
            is_adopted = child.session != parent.session
            return None if is_adopted else parent.name
        pid = parent.pid
    return None


def _is_wrapper(pid: int) -> bool:
    """Whether the process is a shell or similar wrapper that exits when its command does.

    A shell without operands is interactive and outlives its commands, so it does not count.
    """
    try:
        line = (PROC / str(pid) / "cmdline").read_text(errors="replace")
    except OSError:
        return False
    program, *arguments = line.removesuffix("\0").split("\0")
    return Path(program).name in WRAPPERS and any(not one.startswith("-") for one in arguments)


def _processes() -> dict[int, Process]:
    processes = {}
    for pid in map(int, filter(str.isdecimal, os.listdir(PROC))):
        with contextlib.suppress(OSError, IndexError):  # the process has just exited
            head, _, tail = (PROC / str(pid) / "stat").read_text(errors="replace").rpartition(")")
            fields = tail.split()
            processes[pid] = Process(
                started=int(fields[STARTED_FIELD]),
                pid=pid,
                parent=int(fields[PARENT_FIELD]),
                session=int(fields[SESSION_FIELD]),
                name=head.partition("(")[2],
            )
    return processes
