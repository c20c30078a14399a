"""The base of a log as commands, for `aof-use-rdb-preamble no`: `commands_of` an RDB file.

The file is read piece by piece into a keyspace of its own, which holds a few keys at a time.
Nobody else uses that: a collection stays as it is while it is read, with clients served meanwhile.
Streams, which take many commands with their groups, come as RESTORE.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from mmap import mmap
from typing import Final, TypeVar

from persistence.rdb.dump import as_restore
from persistence.rdb.loader import RdbLoader
from protocol.requests import encode
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings
from shards.views.hash import HashView
from shards.views.list import ListView
from shards.views.set import SetView
from shards.views.zset import ZsetView

Item = TypeVar("Item")

ITEMS_MAX: Final = 64
"""Elements of a collection in one command, as redis-server has it."""
READ_MAX: Final = 1024
"""Elements that are read of a collection at a time."""
PIECE_WORDS: Final = 256
"""With so many, the commands made so far are a piece."""


def commands_of(data: bytes | mmap, databases: int) -> Iterator[bytes]:
    """The commands that make what an RDB file holds, in short pieces. Raises RdbError."""
    keyspace = Keyspace(databases, bytes(16), 1)
    context = Context(keyspace, Settings({}), None, databases)  # type: ignore[arg-type]
    loader = RdbLoader(keyspace, data, preamble=True, checked=False)
    selected = None
    done = False
    while not done:
        done = loader.step(1)
        for database in range(databases):
            keys = list(keyspace.keys(database))
            if not keys:
                continue
            if database != selected:
                selected = context.database = database
                yield encode([b"SELECT", b"%d" % database])
            yield from joined(command for key in keys for command in made_by(context, key))
            keyspace.flush(database)
    for code in loader.libraries:
        yield encode([b"FUNCTION", b"LOAD", code])


def joined(commands: Iterable[Sequence[bytes]]) -> Iterator[bytes]:
    """These in RESP, some at a time."""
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


def made_by(context: Context, key: bytes) -> Iterator[Sequence[bytes]]:
    """The commands that make a key of the context's database."""
    keyspace, database = context.keyspace, context.database
    match context.type(key):
        case b"string":
            yield b"SET", key, keyspace.read_string(database, key) or b""
        case b"list":
            values = ListView.open(context, key)
            elements = in_order(values.range, len(values))
            yield from with_items(b"RPUSH", key, ((value,) for value in elements))
        case b"set":
            members = scanned(SetView.open(context, key).scan)
            yield from with_items(b"SADD", key, ((member,) for member in members))
        case b"hash":
            view = HashView.open(context, key)
            yield from with_items(b"HMSET", key, scanned(view.scan))
            for field, _ in scanned(view.scan) if view.has_deadlines else ():
                if deadline := view.deadline(field):
                    yield b"HPEXPIREAT", key, b"%d" % deadline, b"FIELDS", b"1", field
        case b"zset":
            zset = ZsetView.open(context, key)
            pairs = in_order(zset.slice, len(zset))
            yield from with_items(b"ZADD", key, ((b"%.17g" % score, item) for item, score in pairs))
        case _:
            yield as_restore(context, key)
            return
    expire_ms = keyspace.expire_ms(database, key) or -1
    if expire_ms >= 0:
        yield b"PEXPIREAT", key, b"%d" % expire_ms


def in_order(read: Callable[[int, int], list[Item]], size: int) -> Iterator[Item]:
    for first in range(0, size, READ_MAX):
        yield from read(first, first + READ_MAX - 1)


def scanned(scan: Callable[[int, int], tuple[int, list[Item]]]) -> Iterator[Item]:
    cursor, items = scan(0, READ_MAX)
    yield from items
    while cursor:
        cursor, items = scan(cursor, READ_MAX)
        yield from items


def with_items(
    name: bytes, key: bytes, items: Iterable[tuple[bytes, ...]]
) -> Iterator[Sequence[bytes]]:
    items = iter(items)
    while some := [*islice(items, ITEMS_MAX)]:
        yield name, key, *chain.from_iterable(some)
