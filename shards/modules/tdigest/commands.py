"""The TDIGEST.* commands. As in Redis, they publish no keyspace events."""

from typing import Any, Final

from protocol.commands import Keys, command
from protocol.strategies import Compute, Stepwise
from shards.lane.native_only import native_only
from shards.modules.sketch.declarations import CREATES, GROWS, READS, READS_FAST

ESTIMATES: Final[dict[str, Any]] = {**READS, "cross": Stepwise()}
"""The declaration of reads that compress the digest.

That affects later estimates, so they must run on the real key and not on a copy.
"""


def compressing_read(key: bytes) -> list[bytes]:
    return [b"TDIGEST.CDF", key, b"0"]


@command("TDIGEST.CREATE", arity=-2, **GROWS)
@native_only
def tdigest_create() -> None:
    """Create an empty t-digest. O(1)"""


@command("TDIGEST.RESET", arity=2, **CREATES)
@native_only
def tdigest_reset() -> None:
    """Remove all observations from a t-digest. O(1)"""


@command("TDIGEST.ADD", arity=-3, **GROWS)
@native_only
def tdigest_add() -> None:
    """Add observations to a t-digest. O(log compression) per value"""


@command(
    "TDIGEST.MERGE",
    arity=-4,
    cross=Compute(marks=compressing_read),
    **{**GROWS, "keys": (GROWS["keys"], Keys(3, count_at=2, flags="RO access"))},
)
@native_only
def tdigest_merge() -> None:
    """Merge t-digests into a new or existing one. O(compression) per source"""


@command("TDIGEST.MIN", arity=2, **READS_FAST)
@native_only
def tdigest_min() -> None:
    """Return the smallest observation. O(1)"""


@command("TDIGEST.MAX", arity=2, **READS_FAST)
@native_only
def tdigest_max() -> None:
    """Return the largest observation. O(1)"""


@command("TDIGEST.QUANTILE", arity=-3, **ESTIMATES)
@native_only
def tdigest_quantile() -> None:
    """Estimate the values at quantiles. O(compression) per quantile"""


@command("TDIGEST.CDF", arity=-3, **ESTIMATES)
@native_only
def tdigest_cdf() -> None:
    """Estimate the fraction of observations below each value. O(compression) per value"""


@command("TDIGEST.RANK", arity=-3, **ESTIMATES)
@native_only
def tdigest_rank() -> None:
    """Estimate the number of observations below each value. O(compression) per value"""


@command("TDIGEST.REVRANK", arity=-3, **ESTIMATES)
@native_only
def tdigest_revrank() -> None:
    """Estimate the number of observations above each value. O(compression) per value"""


@command("TDIGEST.BYRANK", arity=-3, **ESTIMATES)
@native_only
def tdigest_byrank() -> None:
    """Estimate the values at ranks, counted from the smallest. O(compression) per rank"""


@command("TDIGEST.BYREVRANK", arity=-3, **ESTIMATES)
@native_only
def tdigest_byrevrank() -> None:
    """Estimate the values at ranks, counted from the largest. O(compression) per rank"""


@command("TDIGEST.TRIMMED_MEAN", arity=4, **ESTIMATES)
@native_only
def tdigest_trimmed_mean() -> None:
    """Estimate the mean of the observations between two quantiles. O(compression)"""


@command("TDIGEST.INFO", arity=2, tips=("dont_cache",), **READS_FAST)
@native_only
def tdigest_info() -> None:
    """Return a t-digest's compression, capacity, node counts, weights and memory usage. O(1)"""
