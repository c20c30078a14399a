"""Checks that the keys to be restored fit in the server's memory, so that it evicts nothing."""

from __future__ import annotations

import contextlib
from typing import Final, NamedTuple

from protocol.errors import CommandError
from protocol.settings.words import text_of
from shardctl.common.client import Client
from shardctl.common.status import parse_info
from shardctl.undo.plan import Transfer, batched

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
    machine = int(info.get("total_system_memory", 0)) or 1 << 62
    room = Room(max(machine - used, 0), "the machine's memory", evicted)
    if limit := int(info["maxmemory"]):
        free = limit - used + int(info["mem_not_counted_for_evict"])
        room = min(room, Room(max(free, 0), "maxmemory", evicted))
    return room


def index_bytes(client: Client, transfer: Transfer, new_indexes: set[str], free_bytes: int) -> int:
    """Estimate by how much the backup's search indexes will grow on the server.

    Keys are indexed only after the commit, which is too late to refuse them, so they are indexed
    here first. `new_indexes` names the indexes that will also cover the keys that exist now.
    """
    keyspace, catalog = transfer.values.keyspace, transfer.values.context.search
    if catalog is None or not catalog.indexes or transfer.target or transfer.values.database:
        return 0
    from shards.modules.search.index.documents import passes_filter, read_indexed
    from shards.modules.search.index.index import Index

    total, existing = 0, client.call("FT._LIST")
    added = set(transfer.keys).difference(transfer.conflicts).union(transfer.renamed)
    for name, original in catalog.indexes.items():
        if not (is_new := text_of(name) in new_indexes) and text_of(name) not in existing:
            continue
        index, size, done = Index(definition := original.definition), 0, 0
        keys = [
            key
            for key in (added.union(transfer.equal, transfer.conflicts) if is_new else added)
            if transfer.name(key).startswith(definition.prefixes)
        ]
        for batch in batched(keys):
            for key in batch:
                with contextlib.suppress(CommandError):  # the server skips such a key too
                    document = read_indexed(keyspace, definition, key)
                    if document is not None and passes_filter(keyspace, definition, key):
                        index.put(key, document)
            done += len(batch)
            size = index.memory() * len(keys) // done
            if size * SAMPLE_MARGIN * len(catalog.indexes) < free_bytes:
                break
        total += size
    return total
