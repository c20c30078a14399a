"""Shrink a failing list of items to a minimal one that still fails."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import TypeVar

Item = TypeVar("Item")


def shrink(
    items: Sequence[Item], fails: Callable[[list[Item]], bool], *, seconds: float = 30.0
) -> list[Item]:
    """Return a failing subsequence of `items` from which no single item can be removed.

    `fails(items)` must be true. If `seconds` run out, return the shortest failing list so far.

    The search removes chunks of items, halving the chunk size from half the list down to one. It
    repeats a size as long as that removes anything. This takes about n log n trials if the failure
    needs few items, and n squared at worst.
    """
    kept = list(items)
    deadline = time.monotonic() + seconds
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
