"""Checks that an RDB file loads, by running it through the server's own loader."""

from __future__ import annotations

from mmap import mmap
from typing import Final

from persistence.rdb.loader import RdbLoader
from shards.keyspace.keyspace import Keyspace

DATABASES_MAX: Final = 65536
STEP_US: Final = 100_000
"""Keys are discarded after each step, so memory use does not grow with the file."""


def validate(data: bytes | mmap) -> list[bytes]:
    """Decode every value, and return the function libraries. Raises RdbError."""
    keyspace = Keyspace(DATABASES_MAX)
    loader = RdbLoader(keyspace, data, preamble=True)
    try:
        while not loader.step(STEP_US):
            for database in filter(keyspace.size, range(DATABASES_MAX)):
                keyspace.flush(database)
        return loader.libraries
    finally:
        del loader  # a traceback would keep it alive, and the caller could not unmap `data`
