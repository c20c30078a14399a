from collections.abc import Callable

from shards.lane.context import Context
from shards.modules.timeseries.selection import Request

def check_range(args: list[bytes]) -> tuple[int, list[int], bool]:
    """Validate the bounds and options of a range query. Raises CommandError.

    Return its COUNT (INT64_MAX if absent), its aggregators as indexes into AGGREGATORS, and whether
    it has LATEST.
    """

def matching_keys(ctx: Context, request: Request) -> list[bytes]:
    """Return the keys of this shard's series that pass the request's label filter, unordered.

    Only the current database is searched.
    """

def read_all(
    ctx: Context,
    keys: list[bytes],
    request: Request,
    resp: int,
    links_of: Callable[[bytes], bytes | None] | None,
) -> list[tuple[bytes, ...]]:
    """Run a multi-series query on `keys`, and return one record (results.pxd) for each.

    `links_of` returns the packed links of a compaction source, and is None unless the query has
    LATEST. Raises CommandError.
    """
