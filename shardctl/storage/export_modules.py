"""Finds keys of module types (such as JSON) in RDB files, since not every server can load them.

This module needs the compiled extensions.
"""

from __future__ import annotations

import mmap
import os
from base64 import urlsafe_b64decode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import BinaryIO, Final

from persistence.rdb.definitions import definitions_in
from persistence.rdb.loader import RdbError
from persistence.rdb.merging import MergeError
from persistence.rdb.validation import DATABASES_MAX, validate
from protocol.datatypes import BY_NAME, MODULE_TYPES, DataTypeInfo
from shardctl.storage.validation import head_of
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings
from shards.modules.timeseries.model import AGGREGATORS, Links

LENGTH_64_BITS: Final = b"\x81"
COUNTING_NAN: Final = (b"countnan", b"countall")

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
        with _mapped(file) as data:
            # Only a file that contains a type's id has to be decoded.
            suspects = [
                info for info in MODULE_TYPES if info not in found and data.find(_id(info), 0) >= 0
            ]
            found |= _search(data, suspects) if suspects else {}
    return found


def series_counting_nan(files: Sequence[BinaryIO]) -> Place | None:
    """Find a series in these RDB files with a countnan or countall rule. Raises MergeError."""
    from shards.modules.timeseries.view import SeriesView

    found: list[Place] = []

    def visit(keyspace: Keyspace, database: int) -> None:
        context = Context(keyspace, Settings({}), None, DATABASES_MAX)  # type: ignore[arg-type]
        context.database = database
        for key in list(keyspace.keys(database)):
            rules = Links.unpack(one.links).rules if (one := SeriesView.find(context, key)) else ()
            if any(AGGREGATORS[rule.kind] in COUNTING_NAN for rule in rules):
                found.append((key, database))
                raise _AllFoundError

    for file in files:
        with _mapped(file) as data, suppress(_AllFoundError):
            if not found and data.find(_id(BY_NAME["TSDB-TYPE"]), 0) >= 0:
                validate(data, visit)
    return found[0] if found else None


def definitions_of(files: Sequence[BinaryIO]) -> list[bytes]:
    """Return a snapshot's function libraries and search indexes. Raises MergeError."""
    with _mapped(files[0]) as data:  # every shard has them all
        return definitions_in(head_of(data))


@contextmanager
def _mapped(file: BinaryIO) -> Iterator[mmap.mmap | bytes]:
    """Map an RDB file. An RdbError in the block is raised as a MergeError."""
    if not os.fstat(file.fileno()).st_size:
        yield b""
        return
    with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        try:
            yield data
        except RdbError as error:
            raise MergeError(f"{file.name} is corrupt: {str(error).splitlines()[-1]}") from None


def _id(info: DataTypeInfo) -> bytes:
    """Return the bytes that start every RDB value of this module type, in any encoding version."""
    return LENGTH_64_BITS + urlsafe_b64decode(info.name[:8])


def _search(data: mmap.mmap | bytes, types: Sequence[DataTypeInfo]) -> dict[DataTypeInfo, Place]:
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
