"""Tests report timings but never assert them; bench/limits.py does that on an idle machine."""

from __future__ import annotations

import json
import os


def record(name: str, value: float) -> None:
    """Report a measurement named in bench.limits.LIMITS. Mark the test with `timed`."""
    if path := os.environ.get("SHARDIS_TIMINGS"):
        with open(path, "a") as file:
            print(json.dumps([name, value]), file=file)
