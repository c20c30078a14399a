"""Maintains a backup's index: an object that holds the names of all the backup's packs.

The replication stream is uploaded in small segments, which are later merged into packs. The index
saves readers from listing the store's packs/ folder.

An index is never modified, only replaced. A writer lists the existing indexes, then lists the
packs, and stores a new index. Only then does it delete the old indexes and the objects that were
merged into packs. Two concurrent writers may leave two indexes, so a reader takes their union.

A reader must list the objects outside packs/ before it reads the indexes. Otherwise it could miss a
segment that is being merged into a pack.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection
from pathlib import Path
from typing import Final

from shardctl.archive.catalog import Catalog
from shardctl.archive.objects import PACKS, Entry, Mark, Segment, parse, unpack, upload
from shardctl.archive.stores import CorruptError, MissingError, Store

INDEX: Final = "index-"


def list_all(store: Store) -> list[str]:
    """Return the names of all objects in a backup's store. Raises StoreError.

    This includes the objects under packs/, which hold merged pieces of the replication stream. That
    directory is listed directly, without relying on the backup's index of it.
    """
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
    """Return entries that say which ranges of the replication stream the backup's packs cover.

    A pack is an object merged from smaller pieces of the stream. The ranges come from the backup's
    index, or from listing packs/ if there is no index. Raises StoreError.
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
    """Upload a new index for the backup. Return the old indexes' names, for deletion.

    An index lists the backup's packs: objects that hold merged pieces of the replication stream. If
    there are no packs, nothing is uploaded.

    `added` and `removed` name packs that the caller has uploaded or is deleting, because the
    store's listing may be out of date. `scratch` is a directory for temporary files. Raises
    StoreError, OSError.
    """
    old = list(store.names(INDEX))
    if packs := sorted({*store.names(PACKS), *added}.difference(removed)):
        rows = [(x.replid, x.start, x.end, x.marks) for x in Catalog(parse(packs)).summary()]
        text = "\n".join([json.dumps(rows), *packs])
        upload(store, f"{INDEX}{os.urandom(8).hex()}", [text.encode()], scratch)
    return old


def _read(store: Store) -> list[bytes]:
    """Return the contents of each of the backup's index objects in `store`.

    An index names the backup's packs, the large objects that hold merged parts of the replication
    stream. Return [] if any index is corrupt, or disappears before it can be read.
    """
    try:
        return [b"".join(unpack(store, name)) for name in list(store.names(INDEX))]
    except (MissingError, CorruptError):
        return []
