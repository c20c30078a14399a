"""Loop lengths that differ between `make test` and `make soak`."""

from __future__ import annotations

import os


def scaled[T](quick: T, full: T) -> T:
    """Return `full` under `make soak`, else `quick`."""
    return full if os.environ.get("SHARDIS_EXAMPLES") == "soak" else quick
