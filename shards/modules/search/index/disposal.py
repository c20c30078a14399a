"""Frees the contents of a search index, which can be millions of objects, in short steps."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from sortedcontainers import SortedList

STEP_ITEMS: Final = 1000
OWNERS: Final = ("shards.modules.search.fields.", "shards.modules.search.vectors.")
"""Objects from these packages are freed one attribute at a time. They must not form cycles."""


class Disposal:
    """Frees large objects incrementally, by emptying their containers one item at a time.

    Once an object is added, nothing else may use it or the containers in it.
    """

    def __init__(self) -> None:
        self._pending: list[Any] = []

    def __bool__(self) -> bool:
        return bool(self._pending)

    def add(self, objects: Iterable[object]) -> None:
        """Queue objects to be freed. O(their number)"""
        self._pending += objects

    def step(self) -> bool:
        """Free a small part of the queued objects, in at most STEP_ITEMS steps.

        A container is taken apart by moving its contents to the queue, so that no step frees much
        at once. Return whether any objects remain.
        """
        pending = self._pending
        for _ in range(STEP_ITEMS):
            if not pending:
                break
            item = pending.pop()
            if type(item) is list and item:
                pending += item, item.pop()
            elif type(item) is dict and item:
                pending += item, *item.popitem()
            elif hasattr(item, "dispose_step"):  # a native structure, which frees itself
                if item.dispose_step():
                    pending.append(item)
                break
            elif isinstance(item, SortedList) or type(item).__module__.startswith(OWNERS):
                pending += getattr(item, "__dict__", {}).values()
        return bool(pending)
