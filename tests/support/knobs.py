"""Run servers with some internal thresholds lowered at random, to cover rare paths.

protocol/knobs.py defines these thresholds, which are called knobs.
"""

from __future__ import annotations

import os

from tests.support.servers import ROOT

VARIABLE = "SHARDIS_KNOBS"
REPORT = ROOT / "build" / "knobs"


def shrunk(seed: object) -> str:
    """Return the SHARDIS_KNOBS value for a seed. Items already in that variable take precedence."""
    REPORT.mkdir(parents=True, exist_ok=True)
    return f"seed={seed},report={REPORT},{os.environ.get(VARIABLE, '')}".rstrip(",")
