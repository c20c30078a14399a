"""The TIMEOUT of a query that has to wait for its index. Any process may import this."""

from __future__ import annotations

import math


def timeout_seconds(args: list[bytes]) -> float:
    """Of an FT.SEARCH, an FT.AGGREGATE or a shard's part of one. Raises CommandError."""
    from shards.modules.search.aggregate.plan import Plan
    from shards.modules.search.query.options import SearchOptions

    is_aggregate = args[0].upper().endswith(b"AGGREGATE")
    options = Plan(args).options if is_aggregate else SearchOptions.parse(args)
    return options.timeout_ms / 1000 or math.inf
