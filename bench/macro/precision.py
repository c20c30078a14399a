"""Computes a benchmark comparison's margin of error, to decide if it needs more rounds."""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import stdev
from typing import Final

MARGIN_MAX: Final = 0.1
ROUNDS_MIN: Final = 3
ROUNDS_MAX: Final = 40


def margin(ours: Sequence[float], theirs: Sequence[float]) -> float:
    """Return the margin of error of the ratio `ours` / `theirs`, where 0.05 means 5%.

    Each sequence has one measurement per round. Return infinity if there are too few rounds.
    """
    logs = [math.log(one / other) for one, other in zip(ours, theirs, strict=False)]
    if len(logs) < ROUNDS_MIN:
        return math.inf
    # Two standard errors of the geometric mean of the per-round ratios.
    return math.expm1(2 * stdev(logs) / math.sqrt(len(logs)))
