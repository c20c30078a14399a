"""Converts an RDB file to commands, to make an AOF base for `aof-use-rdb-preamble no`.

The file is loaded a few keys at a time into a private keyspace, and each key is written out as the
commands that recreate it. The server can serve clients between these steps, since they cannot
change that keyspace. Some types, such as streams and module types, are written as RESTORE.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from mmap import mmap
from typing import Final

from persistence.aof.value_commands import value_commands
from persistence.files.crc64 import checksum
from persistence.rdb.definitions import definitions_in, search_commands
from persistence.rdb.dump import as_restore
from persistence.rdb.loader import RdbLoader
from protocol.client.requests import encode
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings

PIECE_WORDS: Final = 256
"""A chunk of commands is yielded once it has this many arguments."""
PIECE_BYTES: Final = 256 << 10
MODULE_TYPE: Final = b"\x07"
FOOTER_BYTES: Final = 10
"""The size of the RDB version and checksum at the end of a DUMP payload."""


def commands_of(data: bytes | mmap, databases: int) -> Iterator[bytes]:
    """Yield RESP commands that recreate the RDB file `data`, in small chunks.

    A chunk may be empty, to let the caller do other work while a large value is decoded.
    `databases` is the number of databases. Raises RdbError.
    """
    keyspace = Keyspace(databases, bytes(16), 1)
    context = Context(keyspace, Settings({}), None, databases)  # type: ignore[arg-type]
    loader = RdbLoader(keyspace, data, preamble=True, checked=False, relaxed=True, chunked=True)
    selected = None
    done = False
    while not done:
        done = loader.step(1)
        if loader.is_in_value:
            yield b""
            continue
        for database in range(databases):
            keys = list(keyspace.keys(database))
            if not keys:
                continue
            if database != selected:
                selected = context.database = database
                yield encode([b"SELECT", b"%d" % database])
            spans = {key: loader.spans.pop((database, key), None) for key in keys}
            small = (key for key, span in spans.items() if span is None)
            yield from joined(
                command for key in small for command in commands_for_key(context, key)
            )
            for key, span in spans.items():
                if span is not None:
                    expire_ms = max(context.expire_ms(key) or 0, 0)
                    yield from restoring(key, expire_ms, data, span, loader.version)
            keyspace.flush(database)
    for code in loader.libraries:
        yield encode([b"FUNCTION", b"LOAD", code])
    if indexes := search_commands(definitions_in(loader)):
        yield from joined([[b"SELECT", b"0"], *indexes])


def restoring(
    key: bytes, expire_ms: int, data: bytes | mmap, span: tuple[int, int], version: int
) -> Iterator[bytes]:
    """Yield, in chunks, a RESTORE command for a large module value in the RDB file `data`.

    `span` is the value's (start, end) in the file, and `version` is the file's RDB version.
    `expire_ms` is in Unix milliseconds, or 0 for no expiry.
    """
    start, end = span
    head = [b"RESTORE", key, b"%d" % expire_ms]
    yield b"*6%b$%d\r\n" % (encode(head).removeprefix(b"*3"), 1 + end - start + FOOTER_BYTES)
    crc = 0
    value = (data[at : min(at + PIECE_BYTES, end)] for at in range(start, end, PIECE_BYTES))
    for piece in chain([MODULE_TYPE], value, [version.to_bytes(2, "little")]):
        crc = checksum(piece, crc)
        yield piece
    yield crc.to_bytes(8, "little") + encode([b"REPLACE", b"ABSTTL"]).removeprefix(b"*2")


def joined(commands: Iterable[Sequence[bytes]]) -> Iterator[bytes]:
    """Encode commands in RESP, and yield them in chunks."""
    piece: list[bytes] = []
    words = 0
    for command in commands:
        piece.append(encode(command))
        words += len(command)
        if words >= PIECE_WORDS:
            yield b"".join(piece)
            piece.clear()
            words = 0
    if piece:
        yield b"".join(piece)


def commands_for_key(context: Context, key: bytes) -> Iterator[Sequence[bytes]]:
    """Yield the commands that recreate a key of the context's database."""
    commands = value_commands(context, key)
    if commands is None:
        yield as_restore(context, key, for_redis=True)
        return
    yield from commands
    expire_ms = context.expire_ms(key) or -1
    if expire_ms >= 0:
        yield b"PEXPIREAT", key, b"%d" % expire_ms
