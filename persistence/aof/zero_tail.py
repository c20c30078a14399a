"""Finds the zero bytes that a power failure can leave at the end of an AOF.

They appear when a file's new size reaches the disk before its data does. They are never valid data,
because every AOF command and comment ends with a newline. The last command before them may be
incomplete.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

READ_BYTES: Final = 64 << 10


def written_size(path: Path) -> int:
    """Return the size of a file without its trailing zeros. O(zeros). Raises OSError."""
    with path.open("rb", buffering=0) as file:
        end = os.fstat(file.fileno()).st_size
        while end:
            start = max(end - READ_BYTES, 0)
            block = os.pread(file.fileno(), end - start, start)
            if block != bytes(len(block)):
                return start + len(block.rstrip(b"\0"))
            end = start
    return 0


def written_sizes(paths: Sequence[Path]) -> list[int]:
    """Return the size of each file of an AOF, without the zero bytes at the end of the AOF.

    `paths` must be in replay order.
    """
    sizes = [path.stat().st_size for path in paths]
    for at in reversed(range(len(paths))):
        sizes[at] = written_size(paths[at])
        if sizes[at]:
            break  # zeros in earlier files are followed by data, so they are corruption
    return sizes
