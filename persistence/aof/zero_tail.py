"""Finds the zeros that a power failure can leave at the end of an AOF.

A file's size can reach the disk before its data does. Every command and comment ends with a
newline, so trailing zeros are never data. They may begin inside a command, which is then torn.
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
    """Return the size of each file of an AOF, not counting zeros at the end of the AOF.

    `paths` must be in replay order. Zeros that are followed by data in a later file are corruption,
    so they do count toward the size.
    """
    sizes = [path.stat().st_size for path in paths]
    for at in reversed(range(len(paths))):
        sizes[at] = written_size(paths[at])
        if sizes[at]:
            break
    return sizes
