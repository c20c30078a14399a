"""Creates anonymous in-memory files, even if this build of Python lacks os.memfd_create."""

from __future__ import annotations

import os
import tempfile
from typing import Final

MFD_CLOEXEC: Final = 1
TMPFS: Final = "/dev/shm"


def memory_file(name: str) -> int:
    """Create an anonymous file, in memory if possible, and return its descriptor.

    The descriptor is close-on-exec. Raises OSError.
    """
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    # Pythons built for old C libraries, such as conda-forge's, lack os.memfd_create. The C library
    # that they run with usually has it.
    if (descriptor := _libc_memfd_create(name)) >= 0:
        return descriptor
    # This is the last resort: /dev/shm is small in containers, and other directories may be on
    # disk.
    directory = TMPFS if os.access(TMPFS, os.W_OK | os.X_OK) else None
    with tempfile.TemporaryFile(prefix=name, dir=directory) as file:
        return os.dup(file.fileno())


def _libc_memfd_create(name: str) -> int:
    """Call memfd_create through ctypes, and return the descriptor.

    Return -1 if the call is unavailable or fails.
    """
    try:
        import ctypes

        return int(ctypes.CDLL(None).memfd_create(name.encode(), MFD_CLOEXEC))
    except ImportError, AttributeError:
        return -1
