"""The TOPK.* commands. As in Redis, they publish no keyspace events."""

from protocol.commands import command
from shards.lane.native_only import native_only
from shards.modules.sketch.declarations import CREATES, GROWS, READS, READS_FAST


@command("TOPK.RESERVE", arity=-3, **CREATES)
@native_only
def topk_reserve() -> None:
    """Create an empty Top-K sketch. O(1)"""


@command("TOPK.ADD", arity=-3, **GROWS)
@native_only
def topk_add() -> None:
    """Add items, and return the items that they push out of the top K. O(depth + K) per item"""


@command("TOPK.INCRBY", arity=-4, **GROWS)
@native_only
def topk_incrby() -> None:
    """Increase each item's count by its given increment. O(depth x increment + K) per item"""


@command("TOPK.QUERY", arity=-3, **READS)
@native_only
def topk_query() -> None:
    """Check whether items are among the most frequent. O(K) per item"""


@command("TOPK.COUNT", arity=-3, **READS)
@native_only
def topk_count() -> None:
    """Estimate the counts of items. O(depth + K) per item"""


@command("TOPK.LIST", arity=-2, **READS)
@native_only
def topk_list() -> None:
    """Return the most frequent items. O(K log K)"""


@command("TOPK.INFO", arity=2, tips=("dont_cache",), **READS_FAST)
@native_only
def topk_info() -> None:
    """Return the options of a Top-K sketch. O(1)"""
