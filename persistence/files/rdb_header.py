"""Reads an RDB file's header without loading it: signature, aux fields and replication position."""

from __future__ import annotations

import re
from mmap import mmap
from pathlib import Path
from typing import Final

from persistence.files.rdb_length import unpack_length

REDIS: Final = b"REDIS"
VALKEY: Final = b"VALKEY"
COMPRESSED: Final = b"VCS"
"""The start of a file that Valkey has compressed as a whole."""
COMPRESSED_REFUSAL: Final = (
    "The RDB file is compressed with LZ4 or Zstandard. Run CONFIG SET rdbcompression yes in "
    "Valkey, and then SAVE, or BGREWRITEAOF for an AOF"
)
SIGNATURE: Final = re.compile(rb"%b\d{4}|%b\d{3}" % (REDIS, VALKEY))
HEAD_BYTES: Final = 1024
"""This many bytes cover the first aux fields."""
FIELDS_BYTES_MAX: Final = 64 << 10
"""The most that `read_fields` reads. The fields that it needs precede the long search indexes."""
AUX: Final = 0xFA
LZF: Final = 0xC3
INT_32: Final = b"\xc2"
"""The encoding byte of a string stored as a 32-bit integer."""
POSITION_FIELDS: Final = (b"repl-stream-db", b"repl-id", b"repl-offset")

Position = tuple[str, int, int]
"""A replication ID, an offset, and the database that is selected at that offset."""


def has_signature(data: bytes | mmap) -> bool:
    """Whether the data starts like an RDB file of Redis or Valkey."""
    return SIGNATURE.match(data) is not None


def created(path: Path) -> int:
    """Return an RDB file's creation time (its ctime aux field), or 0 if unknown. Raises OSError."""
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
    """Return the (replication ID, offset, database) that an RDB file records, or None.

    `head` is the first HEAD_BYTES of the file.
    """
    fields, _ = _parse_fields(head)
    database, replid, offset = (fields.get(name, b"") for name in POSITION_FIELDS)
    if database.isdigit() and offset.isdigit() and re.fullmatch(rb"[0-9a-f]{40}", replid):
        return replid.decode(), int(offset), int(database)
    return None


def read_fields(path: Path) -> dict[bytes, bytes] | None:
    """Return an RDB file's leading aux fields, or None if its header is corrupt or truncated.

    Raises OSError.
    """
    with path.open("rb") as file:
        head = file.read(FIELDS_BYTES_MAX)
    fields, is_complete = _parse_fields(head)
    is_valid = has_signature(head) and (is_complete or len(head) == FIELDS_BYTES_MAX)
    return fields if is_valid else None


def _parse_fields(head: bytes) -> tuple[dict[bytes, bytes], bool]:
    fields = {}
    at = len(b"REDIS0011")
    try:
        while head[at] == AUX:
            name, at = _string(head, at + 1)
            fields[name], at = _string(head, at)
    except IndexError:
        return fields, False
    return fields, True


def _string(data: bytes, at: int) -> tuple[bytes, int]:
    """Decode the RDB string at offset `at`. Return it and the offset just past it.

    Raises IndexError if it is truncated.
    """
    first = data[at]
    is_integer = 0xC0 <= first < LZF
    if is_integer:
        size, at = 1 << first - 0xC0, at + 1
    elif first == LZF:
        size, at = unpack_length(data, at + 1)
        _, at = unpack_length(data, at)
    else:
        size, at = unpack_length(data, at)
    if at + size > len(data):
        raise IndexError("truncated string")
    text = data[at : at + size]
    if is_integer:
        text = b"%d" % int.from_bytes(text, "little", signed=True)
    return _decompress(text) if first == LZF else text, at + size


def _decompress(data: bytes) -> bytes:
    """Decompress LZF data, up to FIELDS_BYTES_MAX of output. Raises IndexError."""
    out, at = bytearray(), 0
    while at < len(data) and len(out) < FIELDS_BYTES_MAX:
        count, low = divmod(data[at], 32)
        if not count:
            out += data[at + 1 : at + low + 2]
            at += low + 2
            continue
        if count == 7:
            at += 1
            count += data[at]
        distance = (low << 8 | data[at + 1]) + 1
        at += 2
        for _ in range(count + 2):
            out.append(out[-distance])
    return bytes(out)
