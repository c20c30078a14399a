"""Runs file operations on the disk thread, safely even if the data directory is renamed.

The job gets a /proc/self/fd path to the directory, which stays valid after a rename.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

from actors.system.disk_queue import DATA_DISK


def run_pinned(directory: Path, job: Callable[[Path], None]) -> asyncio.Future[None]:
    """Run `job(path)` on the disk thread, where `path` refers to `directory`.

    If `directory` is the working directory, `path` stays valid even if that directory is renamed.
    """
    # Open only the working directory. Opening another might block the event loop on disk I/O.
    try:
        descriptor = os.open(".", os.O_PATH) if directory == Path.cwd() else None
    except OSError:  # the working directory was deleted, or no descriptor is left
        descriptor = None
    if descriptor is None:
        return DATA_DISK.run(job, directory)

    def run() -> None:
        try:
            job(Path(f"/proc/self/fd/{descriptor}"))
        finally:
            os.close(descriptor)

    future = DATA_DISK.run(run)
    if future.done():  # the queue is full
        os.close(descriptor)
    return future
