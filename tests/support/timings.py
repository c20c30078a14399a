"""Lets tests report timings without asserting on them.

bench/limits.py checks the timings against their limits, on an idle machine.
"""

from __future__ import annotations

import json
import os


def record(name: str, value: float) -> None:
    """Report a measurement. `name` must be in bench.limits.LIMITS.

    The calling test needs the `timed` marker, or `make limits` will not run it.
    """
    if path := os.environ.get("SHARDIS_TIMINGS"):
        with open(path, "a") as file:
            print(json.dumps([name, value]), file=file)
