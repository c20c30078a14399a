"""Maintains a backup's index, an object that lists all of the backup's packs.

The replication stream is uploaded in small segments, which are later merged into packs. The index
saves readers from listing the store's packs/ folder.

An index is never modified, only replaced. To replace it, a writer:

1. Lists the existing indexes.
2. Lists the packs, and uploads a new index of them.
3. Deletes the old indexes, and the objects that were merged into packs.

Two concurrent writers may leave two indexes, so a reader takes their union. A reader must list the
segments before it reads the indexes. Otherwise it could miss a segment merged in between.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection
from pathlib import Path
from typing import Final

from shardctl.backup.archive.catalog import Catalog
from shardctl.backup.archive.objects import PACKS, Entry, Mark, Segment, parse, unpack, upload
from shardctl.backup.archive.stores import CorruptError, MissingError, Store

INDEX: Final = "index-"


def list_all(store: Store) -> list[str]:
    """List every object in the store, including the packs/ folder. Raises StoreError."""
    return [*store.names(), *store.names(PACKS)]


def pack_names(store: Store) -> set[str]:
    """Return the names of all packs (merged stream segments) in the store. Raises StoreError.

    The names come from the backup's index object. If that is missing or unusable, they come from
    listing packs/.
    """
    if not (indexes := _read(store)):
        return set(store.names(PACKS))
    return {name for data in indexes for name in data.decode().split("\n")[1:]}


def pack_summary(store: Store) -> list[Entry]:
    """Return the ranges of the replication stream that are stored in the packs/ folder.

    The entries are meant for a `Catalog`, and need not name real objects. Raises StoreError.
    """
    if not (indexes := _read(store)):
        return list(parse(store.names(PACKS)))
    return [
        Segment(start, end, 0, replid, tuple(Mark(*mark) for mark in marks), "")
        for data in indexes
        for replid, start, end, marks in json.loads(data.partition(b"\n")[0])
    ]


def write(
    store: Store, scratch: Path, added: Collection[str] = (), removed: Collection[str] = ()
) -> list[str]:
    """Upload a new index of the packs/ folder, unless it is empty. Raises StoreError, OSError.

    Return the names of the old indexes, which the caller must delete. `added` and `removed` name
    objects that the caller has just uploaded or is about to delete, since a listing may not show
    that yet. `scratch` is a directory for temporary files.
    """
    old = list(store.names(INDEX))
    if packs := sorted({*store.names(PACKS), *added}.difference(removed)):
        rows = [(x.replid, x.start, x.end, x.marks) for x in Catalog(parse(packs)).summary()]
        text = "\n".join([json.dumps(rows), *packs])
        upload(store, f"{INDEX}{os.urandom(8).hex()}", [text.encode()], scratch)
    return old


def _read(store: Store) -> list[bytes]:
    """Return the contents of every index object, or [] if any is corrupt or has just vanished."""
    try:
        return [b"".join(unpack(store, name)) for name in list(store.names(INDEX))]
    except MissingError, CorruptError:
        return []
