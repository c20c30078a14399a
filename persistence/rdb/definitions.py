"""Packs function libraries and search indexes into one list of byte strings, and unpacks it.

Unlike keys, these "definitions" exist on every shard. The list has:

- One item for each function library: its source code.
- One item for all search indexes: SEARCH_MARKER, then the serialized commands that recreate them.
  An RDB file stores these commands in an aux field.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Protocol

import msgpack

SEARCH_FIELD: Final = b"shardis-search"
RESTORE: Final = b"FT._RESTOREIFNX"
SNAPSHOT, SKIPPED = b"SNAPSHOT", b"SKIPPED"
"""Subcommands of RESTORE. SNAPSHOT carries all of RediSearch's indexes in its own encoding, and
SKIPPED records an index that could not be copied."""
SEARCH_MARKER: Final = b"\0search\0"  # unambiguous, because a library begins with "#!"


class Head(Protocol):
    """An object that holds the aux fields and function libraries read from an RDB file."""

    @property
    def aux(self) -> list[tuple[bytes, bytes]]: ...
    @property
    def libraries(self) -> list[bytes]: ...


def definitions_in(head: Head) -> list[bytes]:
    indexes = [SEARCH_MARKER + value for name, value in head.aux if name == SEARCH_FIELD]
    return [*head.libraries, *indexes]


def libraries_in(definitions: Iterable[bytes]) -> list[bytes]:
    return [text for text in definitions if not text.startswith(SEARCH_MARKER)]


def search_fields(definitions: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
    """Return the RDB aux fields, as (name, value), for the search indexes in `definitions`."""
    return [
        (SEARCH_FIELD, text.removeprefix(SEARCH_MARKER))
        for text in definitions
        if text.startswith(SEARCH_MARKER)
    ]


def pack_search(commands: list[list[bytes]]) -> list[bytes]:
    """Serialize the commands that recreate the search indexes, as a list of one byte string.

    Return [] if there are no commands.
    """
    return [SEARCH_MARKER + msgpack.packb(commands)] if commands else []


def redis_indexes(version: int, payload: bytes) -> tuple[bytes, bytes]:
    """Wrap RediSearch's serialized indexes in an aux field, and return it as (name, value).

    `version` is RediSearch's encoding version. The shards decode `payload` when they load the
    field.
    """
    return SEARCH_FIELD, msgpack.packb([[RESTORE, SNAPSHOT, b"%d" % version, payload]])


def search_commands(definitions: Iterable[bytes]) -> list[list[bytes]]:
    """Return the commands that recreate the search indexes in `definitions`.

    Each item of `definitions` is either a function library, which is skipped, or the serialized
    search indexes. Raises ValueError if the data is corrupt.
    """
    commands = []
    for _, value in search_fields(definitions):
        found = msgpack.unpackb(value)
        if not isinstance(found, list) or not all(map(_is_command, found)):
            raise ValueError("not a list of commands")
        commands += found
    return commands


def _is_command(words: object) -> bool:
    return isinstance(words, list) and len(words) > 2 and all(type(word) is bytes for word in words)
