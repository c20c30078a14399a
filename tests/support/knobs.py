"""Run servers with some internal thresholds lowered at random, to cover rare paths.

protocol/knobs.py defines these thresholds, which are called knobs.
"""

from __future__ import annotations

import os

from tests.support.servers import ROOT

VARIABLE = "SHARDIS_KNOBS"
REPORT = ROOT / "build" / "knobs"


def shrunk(seed: object) -> str:
    """Return a SHARDIS_KNOBS value that lowers internal thresholds at random, based on `seed`.

    Settings that are already in that environment variable take precedence.
    """
    REPORT.mkdir(parents=True, exist_ok=True)
    return f"seed={seed},report={REPORT},{os.environ.get(VARIABLE, '')}".rstrip(",")
