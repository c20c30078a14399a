"""The CMS.* commands. As in Redis, they publish no keyspace events."""

from protocol.commands import Keys, command
from protocol.strategies import Compute
from shards.lane.native_only import native_only
from shards.modules.sketch.declarations import CREATES, GROWS, READS, READS_FAST


@command("CMS.INITBYDIM", arity=4, flags=CREATES["flags"], keys=CREATES["keys"])
@native_only
def cms_initbydim() -> None:
    """Create a count-min sketch of a given size. O(1)"""


@command("CMS.INITBYPROB", arity=4, flags=CREATES["flags"], keys=CREATES["keys"])
@native_only
def cms_initbyprob() -> None:
    """Create a count-min sketch of a given accuracy. O(1)"""


@command("CMS.INCRBY", arity=-4, **GROWS)
@native_only
def cms_incrby() -> None:
    """Increase the counts of items, and return their estimates. O(depth) per item"""


@command("CMS.QUERY", arity=-3, **READS)
@native_only
def cms_query() -> None:
    """Estimate the counts of items. O(depth) per item"""


@command(
    "CMS.MERGE",
    arity=-4,
    cross=Compute(),
    **{**GROWS, "keys": (GROWS["keys"], Keys(3, count_at=2, flags="RO access"))},
)
@native_only
def cms_merge() -> None:
    """Overwrite a count-min sketch with a weighted sum of sketches. O(width x depth) per source"""


@command("CMS.INFO", arity=2, tips=("dont_cache",), **READS_FAST)
@native_only
def cms_info() -> None:
    """Return the size and total count of a count-min sketch. O(1)"""
