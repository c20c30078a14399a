"""Finds a search query's TIMEOUT, which limits how long it waits for an index to be built.

Any process may import this module, not only shards.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from shards.modules.search.query.options import QueryOptions


def timeout_seconds(args: list[bytes]) -> float:
    """Return a query's timeout, or infinity if it has none. Raises CommandError."""
    return query_options(args).timeout_ms / 1000 or math.inf


def query_options(args: list[bytes]) -> QueryOptions:
    """Parse the options of an FT.SEARCH, FT.AGGREGATE or FT.HYBRID. Raises CommandError.

    `args` may also be the internal command that runs such a query on one shard.
    """
    from shards.modules.search.aggregate.plan_cache import parse_plan
    from shards.modules.search.query.options import SearchOptions

    is_aggregate = args[0].upper().endswith((b"AGGREGATE", b"HYBRID"))
    return parse_plan(args).options if is_aggregate else SearchOptions.parse(args)
