"""Keeps a running server's installed files readable, even if `pip install` replaces them.

Each file is copied into memory or memory-mapped in advance ("pinned"), so it also survives
deletion.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import zlib
from typing import Final

from actors.system.memory_file import memory_file
from protocol.errors import CommandError

# Call libc's mmap, because each Python mmap object holds a descriptor and we map hundreds of files.
_mmap: Final = ctypes.CDLL(None, use_errno=True).mmap
_mmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_long)
_mmap.restype = ctypes.c_ssize_t


class OverwrittenError(CommandError):
    """Raised when an installed file that the running server needs was overwritten in place.

    The server can cope with a file being deleted or replaced, as by pip, but not with that.
    """

    def __init__(self, path: str) -> None:
        super().__init__(
            b"ERR %b was overwritten while the server was running. Restart or upgrade the server "
            b"to use this feature" % os.fsencode(path)
        )


class PinnedFile:
    """Keeps a file's contents readable, even if the file is later deleted or replaced."""

    __slots__ = ("_address", "_copy", "_inode", "_modified_ns", "_size", "path")

    def __init__(self, path: str, *, copy: bool) -> None:
        """Keep the file readable even if it is later deleted or replaced. Raises OSError.

        With `copy`, it is compressed into memory. Otherwise it is memory-mapped, which takes
        no memory but loses the contents if the file is overwritten in place.
        """
        self.path = path
        self._address, self._copy = 0, b""
        with open(path, "rb", buffering=0) as file:
            self._inode, self._size, self._modified_ns = _identity(file.fileno())
            if copy or not self._size:
                self._copy = zlib.compress(file.readall(), level=1)
                return
            self._address = _mmap(0, self._size, mmap.PROT_READ, mmap.MAP_PRIVATE, file.fileno(), 0)
            if self._address == -1:
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), path)

    def is_installed(self) -> bool:
        """Whether the original file is still at `path`: not deleted, replaced or modified."""
        return _identity(self.path) == (self._inode, self._size, self._modified_ns)

    def restore(self) -> int:
        """Return the descriptor of a new in-memory file that has the original contents.

        Raises OverwrittenError if they are lost because the file was overwritten in place. An
        overwrite that keeps the file's size is not detected. May also raise OSError.
        """
        if not self._address:
            contents = memoryview(zlib.decompress(self._copy))
        else:
            inode, size, _ = _identity(self.path)
            if inode == self._inode and size != self._size:  # misses a same-size overwrite
                raise OverwrittenError(self.path)
            # Only the kernel reads the mapping, so a truncated file cannot cause SIGBUS.
            contents = memoryview((ctypes.c_char * self._size).from_address(self._address))
        with open(memory_file(os.path.basename(self.path)), "wb", buffering=0) as file:
            while contents:
                contents = contents[file.write(contents) :]
            file.seek(0)
            return os.dup(file.fileno())


def _identity(file: str | int) -> tuple[int, int, int]:
    try:
        status = os.stat(file)
    except OSError:
        return -1, -1, -1
    return status.st_ino, status.st_size, status.st_mtime_ns
