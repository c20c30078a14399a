def renew_weights() -> None:
    """Start with new counters, which only the processes forked from now on share."""

def weigh(args: list[bytes]) -> dict[str, int]:
    """Estimate the most `series` and `samples` that a query's label filter selects. O(bytes)"""

def selects_many(args: list[bytes]) -> bool:
    """Whether a query such as TS.MGET may select enough series to be a long read."""

def reads_much(args: list[bytes]) -> bool:
    """Whether a query such as TS.MRANGE may read enough series, or samples, to be a long read."""
