"""Measures how much free space this process can use on a file system."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

UNUSABLE_BYTES_MAX: Final = 16 << 20
"""ext4 reports up to this many bytes as free that not even root can use."""
MOUNTS: Final = Path("/proc/self/mountinfo")
MEMORY_FILE_SYSTEMS: Final = ("tmpfs ", "ramfs ", "devtmpfs ", "rootfs ")


def free_bytes(path: str | int) -> int:
    """Return the usable free bytes of a path's file system, or sys.maxsize if unknown."""
    try:
        disk = os.statvfs(path)
    except OSError:
        return sys.maxsize
    if not disk.f_blocks:
        return sys.maxsize
    for_root = 0 if os.geteuid() else disk.f_bfree * disk.f_frsize - UNUSABLE_BYTES_MAX
    return max(disk.f_bavail * disk.f_frsize, for_root)


def is_in_memory(path: str) -> bool:
    """Return whether a path's files take memory, as on a tmpfs. Raises OSError."""
    device = os.stat(path).st_dev
    try:
        mounts = MOUNTS.read_text(errors="replace").splitlines()
    except OSError:
        return False
    return any(
        line.split()[2] == f"{os.major(device)}:{os.minor(device)}"
        and line.partition(" - ")[2].startswith(MEMORY_FILE_SYSTEMS)
        for line in mounts
    )
