"""Run servers with randomly shrunk thresholds (protocol/knobs.py)."""

from __future__ import annotations

import os

from tests.support.servers import ROOT

VARIABLE = "SHARDIS_KNOBS"
REPORT = ROOT / "build" / "knobs"


def shrunk(seed: object) -> str:
    """Return the SHARDIS_KNOBS value for a seed. Items already in that variable take precedence."""
    REPORT.mkdir(parents=True, exist_ok=True)
    return f"seed={seed},report={REPORT},{os.environ.get(VARIABLE, '')}".rstrip(",")
