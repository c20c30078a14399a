"""Helps to build the commands that recreate a collection in a rewritten AOF."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Final

ITEMS_MAX: Final = 64
"""The most elements in one rewritten command, as in redis-server."""
READ_MAX: Final = 1024
"""The number of elements read from a collection at a time."""


def in_order[Item](read: Callable[[int, int], list[Item]], size: int) -> Iterator[Item]:
    for first in range(0, size, READ_MAX):
        yield from read(first, first + READ_MAX - 1)


def scanned[Item](scan: Callable[[int, int], tuple[int, list[Item]]]) -> Iterator[Item]:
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
