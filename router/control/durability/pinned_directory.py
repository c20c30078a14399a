"""Runs disk jobs that must survive a rename of the data directory between their steps."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

from actors.system.disk_queue import DATA_DISK


def run_pinned(directory: Path, job: Callable[[Path], None]) -> asyncio.Future[None]:
    """Run `job(path)` on the disk thread, where `path` leads to `directory` even after a rename.

    Only the working directory gets such a path, because opening any other could block the event
    loop on the disk. For any other directory, `path` is just `directory`.
    """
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
