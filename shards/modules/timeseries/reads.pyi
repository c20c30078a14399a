from collections.abc import Callable

from shards.lane.context import Context
from shards.lane.handler import NativeLane
from shards.modules.timeseries.selection import Matcher, Request

def register(lane: NativeLane) -> None: ...
def matching_keys(ctx: Context, matchers: list[Matcher]) -> list[bytes]:
    """This shard's series in the current database that pass a filter, in no order."""

def check_range(args: list[bytes]) -> tuple[int, list[int], bool]:
    """Parse a range and its options: COUNT, the aggregators, and LATEST. Raises CommandError."""

def read_all(
    ctx: Context,
    keys: list[bytes],
    request: Request,
    resp: int,
    links_of: Callable[[bytes], bytes] | None,
) -> list[tuple[bytes, ...]]:
    """Each key with its part of the reply; with GROUPBY, with the label's value and its rows.

    With LATEST, `links_of` gives a source's links. Raises CommandError.
    """
