from collections.abc import Callable

def without_links[*Args, T](encode: Callable[[*Args], T], *args: *Args) -> T:
    """Return `encode(*args)`, with references to other keys left out of serialized values.

    DUMP uses this to omit the compaction rules of a time series.
    """
