"""Opens a search index for a command, as a view of the documents that its user may read.

Any process may import this module, not only shards.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from protocol.errors import CommandError
from shards.modules.search.index.acl import readable_keys
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.schema.parser import quoted

if TYPE_CHECKING:
    from collections.abc import Callable

    from pyroaring import BitMap

    from shards.lane.context import Context
    from shards.modules.search.index.index import Index

AT_SHARD_PORT: Final = b"ERR Search commands need all shards: send them to the server's main port"

ON_ONE_NODE: Final = (
    b"ERR A query would cover only this node's part of the cluster. "
    b"Set 'search-cluster-queries local' to allow that"
)


@dataclass(slots=True)
class View:
    """A search index, limited to the documents that one command may see.

    The view is valid until that command ends.
    """

    ctx: Context
    index: Index
    visible: BitMap
    """The IDs of the unexpired documents that the user may read. Do not modify it."""

    def load(self, doc_id: int) -> dict[bytes, bytes]:
        """Return a document's hash fields, or {b"$": its JSON text} if it is a JSON document."""
        from shards.modules.search.index.documents import read_whole

        return read_whole(self.ctx.keyspace, self.index.definition, self.index.keys[doc_id])

    def values(self, doc_id: int, identifier: bytes) -> list[Any]:
        """Return a document's values for a hash field or JSON path, or [] if it has none.

        Raises CommandError.
        """
        from shards.modules.search.index.documents import read_values

        key = self.index.keys[doc_id]
        found = read_values(self.ctx.keyspace, self.index.definition, key, (identifier,))
        return (found or {}).get(identifier, [])

    def text(self, doc_id: int, path: bytes, as_array: bool) -> bytes | None:
        """Return the JSON text of the first value that matches `path` in a document.

        With `as_array`, return a JSON array of all matches instead. Return None if the path matches
        nothing. Raises CommandError.
        """
        from shards.modules.search.index.documents import read_text

        return read_text(self.ctx.keyspace, self.index.keys[doc_id], path, as_array)


def is_at_shard_port(ctx: Context) -> bool:
    """Whether the command came through this shard's own cluster port, so no other shard runs it."""
    return ctx.cluster and ctx.runner.gate is None


def refuse_at_shard_port(ctx: Context) -> None:
    if is_at_shard_port(ctx):
        raise CommandError(AT_SHARD_PORT)


def find_index(ctx: Context, name: bytes, error: bytes = b"") -> Index:
    """Return the index with this name or alias. It may not reflect the latest writes yet.

    If there is none, raise CommandError, with the message `error` if that is given.
    """
    refuse_at_shard_port(ctx)
    index: Index | None = None if ctx.search is None else ctx.search.find(name)
    if index is None:
        raise CommandError(error or b"No such index %b" % quoted(name))
    index.was_used = True
    return index


def open_index(
    ctx: Context,
    name: bytes,
    timeout: Callable[[], float] = lambda: math.inf,
    fields: Callable[[], set[bytes]] | None = None,
) -> View:
    """Return a view of an index that reflects every write so far. Raises CommandError.

    If the index is still being built, finish the build first, or fail after `timeout()` seconds.

    `fields()` returns the names of the fields that the caller will read. If it is given, there is
    no wait for other fields that FT.ALTER is still indexing.
    """
    index = find_index(ctx, name)
    gate = ctx.runner.gate
    if gate is not None and SEARCH.cluster_queries != "LOCAL" and gate.refresh().view.is_shared():
        raise CommandError(ON_ONE_NODE)
    if not ctx.search.follower.catch_up(index, 0) or index.stop is not None:
        # This is rare: workers normally delay queries until the index has been built.
        needs_pending = fields is None or not index.unready().isdisjoint(fields())
        ctx.search.finish_build(index, timeout(), needs_pending=needs_pending)
    index.uses += 1
    return View(ctx, index, visible_documents(ctx, name, index))


def visible_documents(ctx: Context, name: bytes, index: Index) -> BitMap:
    """Return the IDs of the documents in `index` that have not expired and that the user may read.

    `name` is the index name to check the user's ACL selectors against.
    """
    visible, readable = index.visible(ctx.keyspace.now_ms), readable_keys(ctx, name)
    if readable.covers(index.definition.prefixes):
        return visible
    return index.subset(readable) if visible is index.live else index.subset(readable) & visible


def without_documents(view: View, args: list[bytes]) -> tuple[View, list[bytes]]:
    """Return a view of an empty copy of the index, and `args` with the timeout turned off.

    After a timeout, a shard reruns its query with these, to get an empty result in the usual
    format.
    """
    from shards.modules.search.index.index import Index

    empty = Index(view.index.definition)
    return View(view.ctx, empty, empty.live), [*args, b"TIMEOUT", b"0"]
