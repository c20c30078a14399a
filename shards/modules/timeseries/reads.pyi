from collections.abc import Callable

from shards.lane.context import Context
from shards.lane.handler import NativeLane
from shards.modules.timeseries.selection import Matcher, Request

def register(lane: NativeLane) -> None: ...
def matching_keys(ctx: Context, matchers: list[Matcher]) -> list[bytes]:
    """Return the keys of this shard's series that satisfy all the label `matchers`, unordered.

    Only the current database is searched.
    """

def check_range(args: list[bytes]) -> tuple[int, list[int], bool]:
    """Validate the bounds and options of a range query. Raises CommandError.

    Return its COUNT (INT64_MAX if absent), its aggregators as indexes into AGGREGATORS, and whether
    it has LATEST.
    """

def read_all(
    ctx: Context,
    keys: list[bytes],
    request: Request,
    resp: int,
    links_of: Callable[[bytes], bytes] | None,
) -> list[tuple[bytes, ...]]:
    """Run a multi-series query on `keys`, and return a (key, encoded reply entry) pair for each.

    With GROUPBY, return (key, label value, packed samples) instead, and omit series that lack the
    label. `links_of` returns the packed links of a compaction source, and is None unless the query
    has LATEST. Raises CommandError.
    """
