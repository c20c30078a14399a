"""Checks that an RDB file loads, by running it through the server's own loader."""

from __future__ import annotations

from collections.abc import Callable
from mmap import mmap
from typing import Final

from persistence.rdb.loader import RdbLoader
from shards.keyspace.keyspace import Keyspace

DATABASES_MAX: Final = 65536
STEP_US: Final = 100_000
"""Keys are discarded after each step, so memory use does not grow with the file."""


def validate(
    data: bytes | mmap, visit: Callable[[Keyspace, int], None] | None = None
) -> list[bytes]:
    """Decode every value of an RDB file, and return its function libraries. Raises RdbError.

    Keys are loaded a few at a time. `visit(keyspace, database)` is called for each such batch, and
    so sees each key once. A newer version is accepted if all its contents are known.
    """
    return validate_preamble(data, visit)[0]


def validate_preamble(
    data: bytes | mmap, visit: Callable[[Keyspace, int], None] | None = None
) -> tuple[list[bytes], int]:
    """Like `validate`, but also return the offset at which the RDB data ends."""
    keyspace = Keyspace(DATABASES_MAX)
    loader = RdbLoader(
        keyspace, data, preamble=True, relaxed=True, chunked=True, drops_long=visit is None
    )
    try:
        while not loader.done:
            loader.step(STEP_US)
            while loader.is_in_value:
                loader.step(0)
            for database in filter(keyspace.size, range(DATABASES_MAX)):
                if visit is not None:
                    visit(keyspace, database)
                keyspace.flush(database)
        return loader.libraries, loader.position
    finally:
        del loader  # a traceback would keep it alive, and the caller could not unmap `data`
