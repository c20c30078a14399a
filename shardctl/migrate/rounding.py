"""Compares floats that two servers have computed, and may have rounded differently."""

from __future__ import annotations

import math
from collections.abc import Sequence


def are_close(
    ones: Sequence[float], others: Sequence[float], *, relative: float = 0, absolute: float = 0
) -> bool:
    """Return whether each pair is within one of the two tolerances. NaN equals NaN here."""
    return len(ones) == len(others) and all(
        math.isclose(one, other, rel_tol=relative, abs_tol=absolute)
        or (math.isnan(one) and math.isnan(other))
        for one, other in zip(ones, others, strict=True)
    )
