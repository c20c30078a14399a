"""Estimates the memory of the keys to be restored, for the rule in shardctl/common/caches.py.

Evictable keys that exceed the server's whole room are left out: they would only evict each other.
"""

from __future__ import annotations

import contextlib
import copy
from typing import Final

import click

from protocol.errors import CommandError
from protocol.settings.words import bytes_of
from shardctl.common.caches import Room
from shardctl.common.client import Client
from shardctl.common.escaping import printable
from shardctl.common.status import parse_info
from shardctl.migrate.search import definitions
from shardctl.undo.failed_indexes import working_part
from shardctl.undo.plan import Transfer, batched
from shards.keyspace.keyspace import Keyspace
from shards.modules.search.index.documents import passes_filter, read_indexed
from shards.modules.search.index.index import Index
from shards.modules.search.schema.parser import parse_create

STAGED_SHARE_MAX: Final = 0.9
"""The share of the room for the keys of cache databases, which cannot be evicted while staged.

The rest is for the application's writes.
"""
SAMPLE_MARGIN: Final = 4
"""An index's size is extrapolated from some of its keys only if it would fit this many times."""


def read_room(client: Client) -> Room:
    return Room.of(parse_info(client.call("INFO", "memory")))


def evicted_keys(client: Client) -> int:
    return int(parse_info(client.call("INFO", "stats"))["evicted_keys"])


def needed_bytes(
    client: Client, transfers: list[Transfer], new_indexes: list[list[str]], free_bytes: int
) -> int:
    """Estimate the memory that the transfers' keys need, including their part of the indexes."""
    size = sum(sum(map(one.memory, one.keys)) for one in transfers)
    for one in transfers:
        size += index_bytes(client, one, new_indexes, free_bytes - size)
    return size


def is_evictable(room: Room, transfer: Transfer, key: bytes) -> bool:
    return room.may_evict(transfer.target, has_ttl=transfer.values.deadline_ms(key) > 0)


def trim_to_fit(
    client: Client, transfers: list[Transfer], new_indexes: list[list[str]], room: Room
) -> tuple[int, int]:
    """Leave out the evictable keys that find no room.

    Return the memory that the other keys need: those that cannot be evicted, and those that can.
    """
    size = needed_bytes(client, transfers, new_indexes, room.free - room.cached)
    optional = [[key for key in one.keys if is_evictable(room, one, key)] for one in transfers]
    if not any(optional):
        return size, 0
    required = [copy.copy(one) for one in transfers]
    for one, keys in zip(required, optional, strict=True):
        one.leave_out(set(keys))
    least = needed_bytes(client, required, new_indexes, room.free)
    least_growth = least - sum(sum(one.replaced.values()) for one in required)
    spare = room.free - least_growth
    if room.caches:
        spare = min(int(spare * STAGED_SHARE_MAX), room.capacity - room.protected - least_growth)
    if size - least <= spare:
        return least, size - least
    share = max(spare, 0) / max(size - least, 1)
    for one, keys in zip(transfers, optional, strict=True):
        budget, left_out = share * sum(map(one.memory, keys)), set()
        for key in keys:
            if one.memory(key) <= budget:
                budget -= one.memory(key)
            else:
                left_out.add(key)
        one.leave_out(left_out)
    return least, max(needed_bytes(client, transfers, new_indexes, room.free) - least, 0)


def index_bytes(
    client: Client, transfer: Transfer, new_indexes: list[list[str]], free_bytes: int
) -> int:
    """Estimate by how much the server's search indexes will grow.

    Keys are indexed only after the commit, which is too late to refuse them, so they are indexed
    here first. `new_indexes` has the FT.CREATE commands that the undo adds, whose indexes will also
    cover the keys that exist now.
    """
    if transfer.target:  # only database 0 has indexes
        return 0
    client.call("SELECT", "0")
    commands = list(new_indexes)
    for name, command in definitions(client):
        if command is None:
            note = f"Warning: without FT.INFO, the growth of the index {name!r} is not counted."
            click.echo(printable(note), err=True)
        elif (command := working_part(client, command)) is not None:
            commands.append(command)
    if not commands:
        return 0
    total, keyspace = 0, transfer.values.keyspace
    added = set(transfer.keys).difference(transfer.conflicts).union(transfer.renamed)
    present = added.union(transfer.equal, transfer.conflicts, transfer.resolved)
    keyspace.swap(0, transfer.values.database)
    try:
        for command in commands:
            index = Index(parse_create([*map(bytes_of, command)]))
            keys = present if command in new_indexes else added
            covered = [x for x in keys if transfer.name(x).startswith(index.definition.prefixes)]
            total += _filled(index, keyspace, covered, free_bytes // len(commands))
    finally:
        keyspace.swap(0, transfer.values.database)
    return total


def _filled(index: Index, keyspace: Keyspace, keys: list[bytes], free_bytes: int) -> int:
    """Return the size that an empty index would have with `keys`."""
    size = done = 0
    for batch in batched(keys):
        for key in batch:
            with contextlib.suppress(CommandError):  # the server skips such a key too
                document = read_indexed(keyspace, index.definition, key)
                if document is not None and passes_filter(keyspace, index.definition, key):
                    index.put(key, document)
        done += len(batch)
        size = index.memory() * len(keys) // done
        if size * SAMPLE_MARGIN < free_bytes:
            break
    return size
