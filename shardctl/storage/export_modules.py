"""Finds keys of module types (such as JSON) in RDB files, since not every server can load them.

This module needs the compiled extensions.
"""

from __future__ import annotations

import mmap
import os
from base64 import urlsafe_b64decode
from collections.abc import Sequence
from contextlib import suppress
from typing import BinaryIO, Final

from persistence.rdb.loader import RdbError
from persistence.rdb.merging import MergeError
from persistence.rdb.validation import validate
from protocol.datatypes import MODULE_TYPES, DataTypeInfo
from shards.keyspace.keyspace import Keyspace

LENGTH_64_BITS: Final = b"\x81"

Place = tuple[bytes, int]
"""A key and its database."""


class _AllFoundError(Exception):
    """Raised to stop searching a file once every wanted module type has been found."""


def module_keys(files: Sequence[BinaryIO]) -> dict[DataTypeInfo, Place]:
    """Map each module type in these RDB files to one example key and its database.

    Raises MergeError.
    """
    found: dict[DataTypeInfo, Place] = {}
    for file in files:
        if not os.fstat(file.fileno()).st_size:
            continue
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            # Only a file that contains a type's id has to be decoded.
            suspects = [
                info for info in MODULE_TYPES if info not in found and data.find(_id(info), 0) >= 0
            ]
            try:
                found |= _search(data, suspects) if suspects else {}
            except RdbError as error:
                raise MergeError(f"{file.name} is corrupt: {str(error).splitlines()[-1]}") from None
    return found


def _id(info: DataTypeInfo) -> bytes:
    """Return the bytes that start every RDB value of this module type, in any encoding version."""
    return LENGTH_64_BITS + urlsafe_b64decode(info.name[:8])


def _search(data: mmap.mmap, types: Sequence[DataTypeInfo]) -> dict[DataTypeInfo, Place]:
    missing: dict[bytes | None, DataTypeInfo] = {info.name.encode(): info for info in types}
    found = {}

    def visit(keyspace: Keyspace, database: int) -> None:
        for key in list(keyspace.keys(database)):
            if info := missing.pop(keyspace.type(database, key), None):
                found[info] = key, database
        if not missing:
            raise _AllFoundError

    with suppress(_AllFoundError):
        validate(data, visit)
    return found
