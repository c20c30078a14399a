"""Implements the `daemonize` and `pidfile` directives."""

from __future__ import annotations

import os
from pathlib import Path

from router.common.log import logger


def become_daemon() -> None:
    """Fork into the background and detach from the terminal."""
    if os.fork():
        os._exit(0)
    os.setsid()
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in (0, 1, 2):
        os.dup2(null, descriptor)
    if null > 2:
        os.close(null)


def write_pidfile(path: str) -> str:
    """Write the pid file, and return its absolute path.

    Return "" if `path` is empty or the write fails.
    """
    if not path:
        return ""
    try:
        Path(path).write_text(f"{os.getpid()}\n")
    except OSError as error:
        logger.warning("Failed to write PID file: %s", error.strerror)
        return ""
    return os.path.abspath(path)
