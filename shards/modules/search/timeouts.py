"""A query's TIMEOUT, and what follows when it expires. Any process may import this."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from shards.modules.search.index.access import View

if TYPE_CHECKING:
    from shards.modules.search.query.options import QueryOptions


def timeout_seconds(args: list[bytes]) -> float:
    """Raises CommandError."""
    return query_options(args).timeout_ms / 1000 or math.inf


def without_documents(view: View, args: list[bytes]) -> tuple[View, list[bytes]]:
    """A query that has timed out, on an empty index. Its part fits those of the other shards."""
    from shards.modules.search.index.index import Index

    empty = Index(view.index.definition)
    return View(view.ctx, empty, empty.live), [*args, b"TIMEOUT", b"0"]


def query_options(args: list[bytes]) -> QueryOptions:
    """Of any query, or of a shard's part of one. Raises CommandError."""
    from shards.modules.search.aggregate.plan_cache import parse_plan
    from shards.modules.search.query.options import SearchOptions

    is_aggregate = args[0].upper().endswith((b"AGGREGATE", b"HYBRID"))
    return parse_plan(args).options if is_aggregate else SearchOptions.parse(args)
