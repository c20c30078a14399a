"""Checks that the keys to be restored fit in the server's memory, so that it evicts nothing.

Only the keys of cache databases may go, so those count as room.
"""

from __future__ import annotations

import contextlib
from typing import Final, NamedTuple

import click

from protocol.errors import CommandError
from protocol.settings.words import bytes_of
from shardctl.common.caches import cache_bytes, cache_databases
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

MARGIN: Final = 1.05
"""Safety factor for sizes, since a value may take more memory on the server than in shardctl."""
SAMPLE_MARGIN: Final = 4
"""An index's size is extrapolated from some of its keys only if it would fit this many times."""


class Room(NamedTuple):
    free_bytes: int
    limit: str  # the name of the limit
    evicted: int

    def fits(self, size: int) -> bool:
        return size <= 0 or size * MARGIN <= self.free_bytes


def read_room(client: Client) -> Room:
    info = parse_info(client.call("INFO", "memory", "stats"))
    used, evicted = int(info["used_memory"]), int(info["evicted_keys"])
    used, evicted = used - cache_bytes(info), 0 if cache_databases(info) else evicted
    machine = int(info.get("total_system_memory", 0)) or 1 << 62
    room = Room(max(machine - used, 0), "the machine's memory", evicted)
    if limit := int(info["maxmemory"]):
        free = limit - used + int(info["mem_not_counted_for_evict"])
        room = min(room, Room(max(free, 0), "maxmemory", evicted))
    return room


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
