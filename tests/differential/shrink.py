"""Shrink a failing list of items to a minimal one that still fails."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence


def shrink[Item](
    items: Sequence[Item], fails: Callable[[list[Item]], bool], *, seconds: float = 30.0
) -> list[Item]:
    """Remove as many of `items` as possible while `fails` stays true for the rest.

    `fails(items)` must be true. In the result, no single item can be removed, unless the time limit
    `seconds` ended the search. It takes about n log n calls of `fails` if the failure needs few
    items, and n squared at worst.
    """
    kept = list(items)
    deadline = time.monotonic() + seconds
    # Try removing chunks of this length. Halve it whenever a whole pass removes nothing.
    length = max(1, len(kept) // 2)
    while True:
        removed = False
        # Start at the end, where the items after the failure are cheap to remove.
        at = len(kept) - length
        while at > -length and time.monotonic() < deadline:
            start = max(at, 0)
            trial = kept[:start] + kept[start + length :]
            if len(trial) < len(kept) and trial and fails(trial):
                kept = trial
                removed = True
            at -= length
        if time.monotonic() >= deadline:
            return kept
        if length == 1 and not removed:
            return kept
        if not removed or length > len(kept):
            length = max(1, length // 2)
