"""Maintains a backup's index, which names its packs so that readers need not list packs/.

A pack is an object merged from segments, which are pieces of the replication stream.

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

    This includes the packs (merged stream segments). Their names come from listing packs/, not from
    the backup's index.
    """
    return [*store.names(), *store.names(PACKS)]


def pack_names(store: Store) -> set[str]:
    """Return the names of all packs (merged stream segments) in the store. Raises StoreError.

    They come from the index or, if there is no usable index, from a listing.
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
    """Upload a new list of the backup's packs. Return the old lists' names, for deletion.

    A pack is an object merged from stream segments, and such a list is called an index. `added` and
    `removed` name packs that the caller has uploaded or is deleting, which the store's own listing
    may not reflect yet. `scratch` is a directory for temporary files. If there are no packs,
    nothing is uploaded. Raises StoreError, OSError.
    """
    old = list(store.names(INDEX))
    if packs := sorted({*store.names(PACKS), *added}.difference(removed)):
        rows = [(x.replid, x.start, x.end, x.marks) for x in Catalog(parse(packs)).summary()]
        text = "\n".join([json.dumps(rows), *packs])
        upload(store, f"{INDEX}{os.urandom(8).hex()}", [text.encode()], scratch)
    return old


def _read(store: Store) -> list[bytes]:
    """Return the contents of each index object in `store`.

    An index lists the backup's packs, which are objects merged from pieces of the replication
    stream. Return [] if any index is corrupt, or is replaced before it can be read.
    """
    try:
        return [b"".join(unpack(store, name)) for name in list(store.names(INDEX))]
    except (MissingError, CorruptError):
        return []
