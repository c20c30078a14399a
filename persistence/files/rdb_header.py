"""What matters about an RDB file before loading: its signature, age and replication position."""

from __future__ import annotations

import re
from mmap import mmap
from pathlib import Path
from typing import Final

REDIS: Final = b"REDIS"
VALKEY: Final = b"VALKEY"
SIGNATURE: Final = re.compile(rb"%b\d{4}|%b\d{3}" % (REDIS, VALKEY))
HEAD_BYTES: Final = 1024
"""The first aux fields are in them."""
INT_32: Final = b"\xc2"
"""The mark of a string that is a number of 32 bits."""
POSITION_FIELDS: Final = (b"repl-stream-db", b"repl-id", b"repl-offset")

Position = tuple[str, int, int]
"""Replication id, offset, and the database that is selected there."""


def has_signature(data: bytes | mmap) -> bool:
    """Whether the data starts like an RDB file of Redis or Valkey."""
    return SIGNATURE.match(data) is not None


def created(path: Path) -> int:
    """When an RDB file was made, as it says itself (ctime); 0: it does not. Raises OSError."""
    with path.open("rb") as file:
        head = file.read(HEAD_BYTES)
    at = head.find(b"\x05ctime")
    if not has_signature(head) or at < 0 or head[at + 6 : at + 7] != INT_32:
        return 0
    return int.from_bytes(head[at + 7 : at + 11], "little")


def position_fields(position: Position) -> list[tuple[bytes, bytes]]:
    replid, offset, database = position
    values = b"%d" % database, replid.encode(), b"%d" % offset
    return list(zip(POSITION_FIELDS, values, strict=True))


def read_position(head: bytes) -> Position | None:
    """The position in the first HEAD_BYTES of an RDB file, if it has one."""
    fields = {}
    at = len(b"REDIS0011")
    try:
        while head[at] == 0xFA:
            name, at = _short_string(head, at + 1)
            fields[name], at = _short_string(head, at)
    except (IndexError, ValueError):
        pass
    database, replid, offset = (fields.get(name, b"") for name in POSITION_FIELDS)
    if database.isdigit() and offset.isdigit() and re.fullmatch(rb"[0-9a-f]{40}", replid):
        return replid.decode(), int(offset), int(database)
    return None


def _short_string(data: bytes, at: int) -> tuple[bytes, int]:
    """A string of up to 63 bytes or an integer, and its end. Raises IndexError, ValueError."""
    first = data[at]
    is_integer = 0xC0 <= first <= 0xC2
    end = at + 1 + (1 << first - 0xC0 if is_integer else first)
    if end > len(data) or (first >= 0x40 and not is_integer):
        raise ValueError("not a short string")
    text = data[at + 1 : end]
    return b"%d" % int.from_bytes(text, "little", signed=True) if is_integer else text, end


def is_newer(path: Path, other: Path) -> bool:
    """Whether an RDB file is newer by both its header and its modification time.

    Neither is enough: an imported file may have an old header, and copying resets file times.
    """
    return path.stat().st_mtime_ns > other.stat().st_mtime_ns and created(path) >= created(other)
