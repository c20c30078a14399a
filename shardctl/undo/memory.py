"""Checks that the keys to be restored fit in the server's memory, so that it evicts nothing.

Only the keys of cache databases may go, so those count as room. If the backup does not fit, its
evictable keys are left out, so that they do not keep the others from coming back.
"""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Mapping
from typing import Final, NamedTuple

import click

from protocol.errors import CommandError
from protocol.settings.words import bytes_of
from shardctl.common.caches import cache_bytes, cache_databases, capacity_bytes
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
CACHE_SHARE: Final = 0.8
"""The share of the spare memory that evictable keys get if they do not all fit.

The rest is for the application's writes, because the server cannot evict a staged key.
"""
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
    if maximum := int(info["maxmemory"]):
        evicts = int(info.get("mem_cached", 0)) or "allkeys" in info.get("eviction_policy", "")
        limit = capacity_bytes(info) if evicts and not cache_databases(info) else maximum
        free = limit - used + int(info["mem_not_counted_for_evict"])
        name = "maxmemory" if limit == maximum else "the memory limit"
        room = min(room, Room(max(free, 0), name, evicted))
    return room


def needed_bytes(
    client: Client, transfers: list[Transfer], new_indexes: list[list[str]], free_bytes: int
) -> int:
    """Estimate the memory that the transfers' keys need, including their part of the indexes."""
    size = sum(sum(map(one.memory, one.keys)) for one in transfers)
    for one in transfers:
        size += index_bytes(client, one, new_indexes, free_bytes - size)
    return size


def evictable_keys(info: Mapping[str, str], transfer: Transfer) -> list[bytes]:
    """Return the keys to write that the server's policy, in INFO memory, ranks below others."""
    caches = cache_databases(info)
    policy = info.get("eviction_policy") or info.get("maxmemory_policy", "")
    if caches and transfer.target not in caches:
        return []
    if policy.startswith("volatile"):
        return [key for key in transfer.keys if transfer.values.deadline_ms(key) > 0]
    return list(transfer.keys) if caches else []


def trim_to_fit(
    client: Client, transfers: list[Transfer], new_indexes: list[list[str]], size: int, room: Room
) -> int:
    """Leave out the evictable keys that find no room, and return the memory needed without them.

    `size` is the memory needed for all keys. The restored keys displace no current cache entry.
    """
    info = parse_info(client.call("INFO", "memory"))
    optional = [evictable_keys(info, one) for one in transfers]
    if not any(optional):
        return size
    required = [copy.copy(one) for one in transfers]
    for one, keys in zip(required, optional, strict=True):
        one.leave_out(set(keys))
    least = needed_bytes(client, required, new_indexes, room.free_bytes)
    spare = max((room.free_bytes - cache_bytes(info)) / MARGIN - least, 0) * CACHE_SHARE
    share = min(spare / max(size - least, 1), 1)
    for one, keys in zip(transfers, optional, strict=True):
        budget, left_out = share * sum(map(one.memory, keys)), set()
        for key in keys:
            if one.memory(key) <= budget:
                budget -= one.memory(key)
            else:
                left_out.add(key)
        one.leave_out(left_out)
    return needed_bytes(client, transfers, new_indexes, room.free_bytes)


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
