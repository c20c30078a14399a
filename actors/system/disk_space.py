"""Measures how much free space this process can use on a file system."""

from __future__ import annotations

import os
import sys
from typing import Final

UNUSABLE_BYTES_MAX: Final = 16 << 20
"""ext4 reports up to this many bytes as free that not even root can use."""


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
