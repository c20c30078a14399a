"""Reads the creation time of an RDB file, to decide which files are current."""

from __future__ import annotations

from pathlib import Path
from typing import Final

HEAD_BYTES: Final = 1024
"""The first aux fields are in them."""
INT_32: Final = b"\xc2"
"""The mark of a string that is a number of 32 bits."""


def created(path: Path) -> int:
    """When an RDB file was made, as it says itself (ctime); 0: it does not. Raises OSError."""
    with path.open("rb") as file:
        head = file.read(HEAD_BYTES)
    at = head.find(b"\x05ctime")
    if not head.startswith(b"REDIS") or at < 0 or head[at + 6 : at + 7] != INT_32:
        return 0
    return int.from_bytes(head[at + 7 : at + 11], "little")
